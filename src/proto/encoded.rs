//! Encodes messages without filling prost's structs first, and sends messages that are already encoded.

use prost::bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, encode_key, encode_varint, skip_field};
use prost::{DecodeError, Message};

/// A buffer to which the fields of a message are appended. Like proto3, it leaves out zeros and empty bytes.
#[derive(Debug, Default)]
pub struct Fields(pub Vec<u8>);

impl Fields {
    #[inline]
    pub fn number(&mut self, field: u32, number: u64) {
        if number != 0 {
            encode_key(field, WireType::Varint, &mut self.0);
            encode_varint(number, &mut self.0);
        }
    }

    pub fn bytes(&mut self, field: u32, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        if !bytes.is_empty() {
            encode_key(field, WireType::LengthDelimited, &mut self.0);
            encode_varint(bytes.len() as u64, &mut self.0);
            self.0.extend_from_slice(bytes);
        }
    }

    pub fn message(&mut self, field: u32, content: impl FnOnce(&mut Self)) {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        self.delimited(content);
    }

    /// Writes `content` with its length in front. The length is known only afterwards, so one byte is reserved for it,
    /// which is enough for most messages.
    pub fn delimited(&mut self, content: impl FnOnce(&mut Self)) {
        let start = self.0.len();
        self.0.push(0);
        content(self);
        let length = self.0.len() - start - 1;
        if prost::length_delimiter_len(length) == 1 {
            self.0[start] = length as u8;
            return;
        }
        let mut delimiter = Vec::new();
        encode_varint(length as u64, &mut delimiter);
        self.0.splice(start..=start, delimiter);
    }
}

/// The bytes of a message, for sending only. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Encoded(pub Bytes);

impl Message for Encoded {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, field, buffer, context)
    }
}
