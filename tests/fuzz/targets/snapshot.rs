//! A snapshot, as a leader sends it or an operator restores it.

use sha2::{Digest as _, Sha256};

use super::oracle::{MIB, Outcome, Refused, variant, within};
use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::state::ClusterState;
use pilothouse_raft::codec::{SnapshotDecoder, encode_snapshot};
use pilothouse_raft::state::snapshot;
use pilothouse_storage::SnapshotFile;

/// A state grows with its snapshot, so the limit does too. An id of one byte takes eight, in a vector that doubles.
const ALLOCATED_PER_BYTE_MAX: usize = 28;
const ALLOCATED_BESIDES_BYTES_MAX: usize = 8 * MIB;
const HEADER_BYTES: usize = 25;

/// Kinds: 0 is the records; 1 is a file without its trailer, which gets a valid one; 2 is a whole file.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    let bytes_max = ALLOCATED_BESIDES_BYTES_MAX + ALLOCATED_PER_BYTE_MAX * bytes.len();
    let state = match kind % 3 {
        0 => {
            let whole = within(bytes_max, || records([bytes]));
            let pieces = bytes.chunks(1 + bytes.len() / (2 + usize::from(kind)));
            assert_eq!(records(pieces), whole, "the size of the pieces must not matter");
            whole?
        }
        1 => within(bytes_max, || file(&seal(bytes)))?,
        _ => within(bytes_max, || file(bytes))?,
    };
    snapshot::meta_of(&state).map_err(Refused::of)?;
    if let Ok(ListState::Known(list)) = state.list() {
        assert!(!list.controllers().is_empty() && !list.voters().is_empty());
    }
    assert_eq!(records(encode_snapshot(&state)).as_ref(), Ok(&state));
    Ok(())
}

fn records(pieces: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<ClusterState, Refused> {
    let mut decoder = SnapshotDecoder::default();
    let pushed = pieces.into_iter().try_for_each(|piece| decoder.push(piece.as_ref()));
    pushed.and_then(|()| decoder.finish()).map_err(Refused::of)
}

fn file(bytes: &[u8]) -> Result<ClusterState, Refused> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut file.as_file(), bytes).unwrap();
    let state = SnapshotFile::open(file.path())
        .map_err(snapshot::Error::from)
        .and_then(|file| snapshot::read(&file));
    state.map_err(|error| {
        Refused::new(
            &variant(&error),
            error.to_string().replace(file.path().to_str().unwrap(), ""),
        )
    })
}

fn seal(bytes: &[u8]) -> Vec<u8> {
    let length = bytes.len().saturating_sub(HEADER_BYTES) as u64;
    let mut file = [bytes, &length.to_be_bytes()].concat();
    file.extend(Sha256::digest(&file));
    file
}
