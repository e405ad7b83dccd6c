//! One path through tonic for all unary calls, which `build.rs` puts below the generated methods.
//!
//! tonic's code for a call is generic over both messages, so it would be compiled again for each of some fifty methods.
//! Here it sees only bytes, and nothing but the encoding and decoding is compiled for each method.

use prost::Message;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::client::GrpcService;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{buffer_settings, check_elements};
use crate::elements::Schema;

/// The codec that leaves messages as bytes.
pub(crate) struct Untyped;

type Answer = BoxFuture<Response<Bytes>, Status>;

/// A method of a server, with bytes in the place of its messages.
struct UntypedMethod(Box<dyn FnMut(Request<Bytes>) -> Result<Answer, Status> + Send>);

/// Takes the place of [`tonic::client::Grpc::unary`]. `Q` is the message of the request, and `A` that of the response.
pub(crate) async fn call<T, Q, A>(
    client: &mut tonic::client::Grpc<T>,
    request: Request<Q>,
    path: http::uri::PathAndQuery,
    codec: Untyped,
) -> Result<Response<A>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError>,
    Q: Message,
    A: Message + Schema + Default,
{
    let response = client.unary(request.map(encode), path, codec).await?;
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Takes the place of [`tonic::server::Grpc::unary`].
pub(crate) fn serve<S, Q, B>(
    server: &mut tonic::server::Grpc<Untyped>,
    mut method: S,
    request: http::Request<B>,
) -> impl Future<Output = http::Response<tonic::body::Body>>
where
    S: UnaryService<Q, Response: Message, Future: Send + 'static> + Send + 'static,
    Q: Message + Schema + Default,
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    let untyped = UntypedMethod(Box::new(move |request| {
        let (metadata, extensions, bytes) = request.into_parts();
        let answer = method.call(Request::from_parts(metadata, extensions, decode(bytes)?));
        Ok(Box::pin(async move { Ok(answer.await?.map(encode)) }))
    }));
    server.unary(untyped, request)
}

fn encode<M: Message>(message: M) -> Bytes {
    message.encode_to_vec().into()
}

fn decode<M: Message + Schema + Default>(bytes: Bytes) -> Result<M, Status> {
    check_elements::<M>(&bytes)?;
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

impl UnaryService<Bytes> for UntypedMethod {
    type Response = Bytes;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        match self.0(request) {
            Ok(answer) => answer,
            Err(undecodable) => Box::pin(std::future::ready(Err(undecodable))),
        }
    }
}

impl tonic::codec::Codec for Untyped {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Untyped;
    type Decoder = Untyped;

    fn encoder(&mut self) -> Untyped {
        Untyped
    }

    fn decoder(&mut self) -> Untyped {
        Untyped
    }
}

impl Encoder for Untyped {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for Untyped {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
