//! Receives a message as a gRPC service does, through tonic and the codec of the product, but without a connection.

use futures::FutureExt as _;
use tonic::Streaming;

use super::oracle::Refused;
use pilothouse_proto::codec::Codec;
use pilothouse_proto::elements::Schema;

pub(super) fn receive<M>(bytes: &[u8], bytes_max: usize) -> Result<M, Refused>
where
    M: prost::Message + Schema + Default + 'static,
{
    let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    // tonic rejects an oversized message by its length, before the rest has arrived.
    let frame = [&[0], &length[..], &bytes[..bytes.len().min(bytes_max)]].concat();
    let decoder = tonic::codec::Codec::decoder(&mut Codec::<(), M>::default());
    let mut stream = Streaming::new_request(decoder, axum::body::Body::from(frame), None, Some(bytes_max));
    Ok(stream
        .message()
        .now_or_never()
        .expect("the body is complete")?
        .expect("the body has one message"))
}
