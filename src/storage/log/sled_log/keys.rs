//! The keys under which sled stores the entries. An entry is split into parts, and each part has its own key.

use super::super::record::damaged;
use crate::error::LogError;

pub(super) const KEY_BYTES: usize = 8 + 2;

/// The key of one part of an entry. Both numbers are big-endian, so that the keys sort in the order of the log.
pub(super) fn entry_key(index: u64, part: u16) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&part.to_be_bytes());
    key
}

/// Returns the index and the number of the part.
pub(super) fn parse_key(key: &[u8]) -> Result<(u64, u16), LogError> {
    let parsed = key
        .split_first_chunk()
        .and_then(|(index, part)| Some((u64::from_be_bytes(*index), u16::from_be_bytes(part.try_into().ok()?))));
    parsed.ok_or_else(|| damaged("the log".into(), "it has a key that is not an index"))
}

/// Whether `key` is the key of a part of the entry at `index`.
pub(super) fn is_key_of(key: &[u8], index: u64) -> bool {
    parse_key(key).is_ok_and(|(found, _)| found == index)
}

fn is_same_entry(key: &[u8], other_key: &[u8]) -> bool {
    key.first_chunk::<8>() == other_key.first_chunk::<8>()
}

/// Splits keys, in either order, into batches of at least `keys_min` keys without splitting an entry.
pub(super) fn batches_of_whole_entries<K: AsRef<[u8]>>(keys: &[K], keys_min: usize) -> impl Iterator<Item = &[K]> {
    let mut rest = keys;
    std::iter::from_fn(move || {
        let mut length = keys_min.min(rest.len());
        if length == 0 {
            return None;
        }
        while length < rest.len() && is_same_entry(rest[length - 1].as_ref(), rest[length].as_ref()) {
            length += 1;
        }
        let (batch, after) = rest.split_at(length);
        rest = after;
        Some(batch)
    })
}
