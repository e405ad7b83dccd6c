//! Content for logs, and copies of data directories.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use pilothouse_proto::store::Vote;
use pilothouse_storage::log::Record;
use prost::Message as _;

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// The entry at an index: its content depends only on the index, and is between 1 and 4,000 bytes long.
pub fn entry(index: u64) -> Record {
    let length = usize::try_from(1 + index.wrapping_mul(7919) % 4_000).unwrap();
    let bytes: Vec<u8> = (0..length)
        .map(|place| u8::try_from((index + place as u64) % 251).unwrap())
        .collect();
    Record {
        index,
        bytes: Bytes::from(bytes),
    }
}

/// The vote of a term, in the encoding of Raft.
pub fn vote(term: u64) -> Vec<u8> {
    Vote {
        term,
        voted_for: 1,
        committed: false,
    }
    .encode_to_vec()
}
