//! The codec of all services: that of tonic, with small buffers and a limit on repeated elements.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf as _;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf};
use tonic_prost::{ProstDecoder, ProstEncoder};

use crate::elements::{self, CountError, Schema};

/// Initial size of a buffer, in bytes. Each open stream has two. With the default of 8 KiB, they were a quarter of the
/// memory of an idle session. They grow for larger messages.
const BUFFER_BYTES: usize = 512;
/// Messages are sent at the latest when this many bytes have been encoded; the default of tonic.
const SENT_AT_BYTES: usize = 32 * 1024;

/// Encodes `T` and decodes `U`.
#[derive(Debug, Clone)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Schema + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffer_settings())
    }

    fn decoder(&mut self) -> Self::Decoder {
        Decoder(ProstDecoder::new(buffer_settings()))
    }
}

#[derive(Debug)]
pub struct Decoder<U>(ProstDecoder<U>);

impl<U: Message + Schema + Default> tonic::codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic holds a message in one chunk.
        elements::check::<U>(buffer.chunk()).map_err(refusal)?;
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, SENT_AT_BYTES)
}

/// The codes are tonic's own for oversized and for malformed messages.
fn refusal(error: CountError) -> Status {
    match error {
        CountError::TooMany { .. } => Status::out_of_range(error.to_string()),
        CountError::Malformed => Status::internal(error.to_string()),
    }
}
