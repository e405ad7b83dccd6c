//! How values are encoded in the store, which is the sled database. Each value has a format, a checksum and its
//! content. A value is either an entry of the log, or a *meta* value beside the entries, such as the vote.
//!
//! ```text
//! meta   [format u8][crc32c u32][content]                 checksum of key byte and content
//! entry  [format u8][crc32c u32][length u32][content]     checksum of index, length and content
//! ```
//!
//! Entries are split into parts of [`PART_BYTES_MAX`], because sled moves large pages into files that it never syncs.

use bytes::Bytes;
use prost::Message;

use super::MetaKey;
use crate::error::LogError;
use pilothouse_domain::state::LogPosition;
use pilothouse_proto::store;

/// Record format of this build. Every value starts with the format it was written in.
pub const RECORD_FORMAT: u8 = 1;
/// Largest part of an entry, in bytes. A sled page contains up to 17 parts and must stay below a quarter of a segment.
pub const PART_BYTES_MAX: usize = 16 * 1024;

const META_PREFIX_BYTES: usize = 1 + 4;
const ENTRY_PREFIX_BYTES: usize = 1 + 4 + 4;

pub fn encode_meta(key: MetaKey, content: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(META_PREFIX_BYTES + content.len());
    value.push(RECORD_FORMAT);
    value.extend(meta_checksum(key, content).to_be_bytes());
    value.extend(content);
    value
}

pub fn decode_meta(key: MetaKey, value: &[u8]) -> Result<Vec<u8>, LogError> {
    let describe = || key.to_string();
    let (format, rest) = value.split_first().ok_or_else(|| damaged(describe(), "it is empty"))?;
    check_format(describe, *format)?;
    let (checksum, content) = rest
        .split_first_chunk()
        .ok_or_else(|| damaged(describe(), "it is cut off"))?;
    if u32::from_be_bytes(*checksum) != meta_checksum(key, content) {
        return Err(damaged(describe(), "its checksum does not match"));
    }
    Ok(content.to_vec())
}

/// Encodes an entry; [`parts`] splits the result for the store.
pub fn encode_entry(index: u64, content: &[u8]) -> Bytes {
    let length = u32::try_from(content.len()).expect("entries are limited to ENTRY_BYTES_MAX");
    let mut value = Vec::with_capacity(ENTRY_PREFIX_BYTES + content.len());
    value.push(RECORD_FORMAT);
    value.extend(entry_checksum(index, length, content).to_be_bytes());
    value.extend(length.to_be_bytes());
    value.extend(content);
    value.into()
}

/// Splits an encoded entry into numbered parts.
pub fn parts(encoded: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    (0..).zip(encoded.chunks(PART_BYTES_MAX))
}

/// Decodes an entry from its joined parts, and returns its content.
pub fn decode_entry(index: u64, joined: Bytes) -> Result<Bytes, LogError> {
    let describe = || format!("log entry {index}");
    let (format, rest) = joined.split_first().ok_or_else(|| damaged(describe(), "it is empty"))?;
    check_format(describe, *format)?;
    let cut_off = || damaged(describe(), "it is cut off");
    let (checksum, rest) = rest.split_first_chunk().ok_or_else(cut_off)?;
    let (length, content) = rest.split_first_chunk().ok_or_else(cut_off)?;
    let length = u32::from_be_bytes(*length);
    if content.len() != length as usize {
        return Err(damaged(describe(), "its length does not match"));
    }
    if u32::from_be_bytes(*checksum) != entry_checksum(index, length, content) {
        return Err(damaged(describe(), "its checksum does not match"));
    }
    Ok(joined.slice(ENTRY_PREFIX_BYTES..))
}

pub fn encode_position(position: LogPosition) -> Vec<u8> {
    store::LogId {
        term: position.term,
        index: position.index,
    }
    .encode_to_vec()
}

/// Decodes what `encode_position` has encoded. `key` only names the value in an error.
pub fn decode_position(key: MetaKey, content: &[u8]) -> Result<LogPosition, LogError> {
    let position = store::LogId::decode(content).map_err(|_| damaged(key.to_string(), "it is not a position"))?;
    Ok(LogPosition {
        term: position.term,
        index: position.index,
    })
}

pub(crate) fn damaged(what: String, reason: &str) -> LogError {
    LogError::Damaged {
        what,
        reason: reason.to_owned(),
    }
}

/// `describe` names the value. It is a function because the name is needed only for an error.
fn check_format(describe: impl Fn() -> String, found: u8) -> Result<(), LogError> {
    match found {
        RECORD_FORMAT => Ok(()),
        0 => Err(damaged(describe(), "it has no record format")),
        found => Err(LogError::NewerRecord {
            what: describe(),
            found,
            supported: RECORD_FORMAT,
        }),
    }
}

fn meta_checksum(key: MetaKey, content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[key.byte()]), content)
}

/// The checksum covers the index, so that an entry at the wrong index counts as damaged.
fn entry_checksum(index: u64, length: u32, content: &[u8]) -> u32 {
    let checksum = crc32c::crc32c(&index.to_be_bytes());
    let checksum = crc32c::crc32c_append(checksum, &length.to_be_bytes());
    crc32c::crc32c_append(checksum, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_survives_a_round_trip_through_its_parts() {
        for size in [0, 1, PART_BYTES_MAX - 9, PART_BYTES_MAX, 3 * PART_BYTES_MAX + 1] {
            let content: Vec<u8> = (0..size).map(|i| i.to_le_bytes()[0]).collect();
            let encoded = encode_entry(7, &content);
            let joined: Vec<u8> = parts(&encoded).flat_map(|(_, part)| part.to_vec()).collect();
            assert!(parts(&encoded).all(|(_, part)| part.len() <= PART_BYTES_MAX));
            assert_eq!(decode_entry(7, joined.into()).unwrap(), content);
        }
    }

    #[test]
    fn detects_every_flipped_bit_of_an_entry() {
        let encoded = encode_entry(7, b"register router-1").to_vec();
        for bit in 0..encoded.len() * 8 {
            let mut flipped = encoded.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_entry(7, flipped.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn an_entry_at_the_wrong_index_is_damaged() {
        let error = decode_entry(8, encode_entry(7, b"x")).unwrap_err();
        assert!(matches!(error, LogError::Damaged { .. }), "{error}");
    }

    #[test]
    fn a_newer_record_format_is_not_reported_as_damage() {
        let mut value = encode_meta(MetaKey::Vote, b"v");
        value[0] = RECORD_FORMAT + 1;
        assert!(matches!(
            decode_meta(MetaKey::Vote, &value),
            Err(LogError::NewerRecord { found: 2, .. })
        ));
    }

    #[test]
    fn a_value_under_another_key_is_damaged() {
        let value = encode_meta(MetaKey::Committed, b"v");
        assert_eq!(decode_meta(MetaKey::Committed, &value).unwrap(), b"v");
        assert!(decode_meta(MetaKey::Purged, &value).is_err());
        assert!(decode_meta(MetaKey::Committed, &value[..3]).is_err());
        assert!(decode_meta(MetaKey::Committed, &[]).is_err());
    }
}
