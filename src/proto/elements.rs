//! Counts the elements of a message's repeated fields before it is decoded. It does not know what they mean.
//!
//! A limit on bytes does not limit memory: an empty element takes two bytes on the wire and up to two hundred in a
//! vector. Numbers and the entries of maps are not counted: they grow far less, and old log entries have any number of
//! labels.

use std::fmt;

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

/// Most elements in a message, at all depths together. A full batch of registrations has 2,560, and the largest header
/// of a snapshot about 3,000.
pub const ELEMENTS_MAX: usize = 8_192;
/// Most elements in a message of `relay.proto`, whose messages list routers.
pub const RELAYED_ELEMENTS_MAX: usize = 65_536;
/// The smallest element on the wire: one byte for its key, and one for its length.
const ELEMENT_BYTES_MIN: usize = 2;

/// The structure of a message. `build.rs` implements it for all generated ones.
pub trait Schema {
    /// Most elements in a message of this type, including those in its nested messages.
    const LIMIT: usize;

    /// Describes the field with this number. An unknown field is neither counted nor searched.
    fn field(number: u32) -> Field;
}

#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// Whether each occurrence counts as an element: the field is a repeated message, string or byte string.
    is_counted: bool,
    /// The fields of its type, if that is a message.
    nested: Option<fn(u32) -> Field>,
}

include!(concat!(env!("OUT_DIR"), "/schemas.rs"));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountError {
    TooMany { limit: usize },
    Malformed,
}

impl fmt::Display for CountError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooMany { limit } => write!(f, "cannot decode a message with more than {limit} repeated elements"),
            Self::Malformed => f.write_str("cannot decode a message with a truncated or malformed field"),
        }
    }
}

impl std::error::Error for CountError {}

/// Checks the bytes of an `M` without allocating. Bytes that are too few to exceed the limit are not read.
pub fn check<M: Schema>(bytes: &[u8]) -> Result<(), CountError> {
    if bytes.len() / ELEMENT_BYTES_MIN <= M::LIMIT {
        return Ok(());
    }
    count(bytes, M::field, &mut 0, M::LIMIT)
}

/// Adds the elements of a message to `counted`. No message contains its own type, so the schema limits the recursion.
fn count(mut bytes: &[u8], fields: fn(u32) -> Field, counted: &mut usize, limit: usize) -> Result<(), CountError> {
    // Malformed bytes are not left to prost: it decodes a field that overruns its message before it notices that.
    let malformed = |_| CountError::Malformed;
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).map_err(malformed)?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).map_err(malformed)?;
            continue;
        }
        let length = prost::decode_length_delimiter(&mut bytes).map_err(malformed)?;
        let content = bytes.split_off(..length).ok_or(CountError::Malformed)?;
        let field = fields(number);
        *counted += usize::from(field.is_counted);
        if *counted > limit {
            return Err(CountError::TooMany { limit });
        }
        if let Some(nested) = field.nested {
            count(content, nested, counted, limit)?;
        }
    }
    Ok(())
}
