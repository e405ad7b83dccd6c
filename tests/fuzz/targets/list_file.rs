//! The files that a router reads from its data directory at a start: list, floor, reserve and registration.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::list;
use super::oracle::{MIB, Outcome, Refused, within};
use pilothouse_router::list_store::{Disk, ListStore, RESERVE_MAX, SavedState};

/// A reserve of 1 MiB is decoded before it is cut to its limit.
const ALLOCATED_BYTES_MAX: usize = 40 * MIB;
/// In the order of their numbers in the envelope.
const FILES: [&str; 4] = ["list.current", "floor", "reserve", "registration"];

/// The disk of the host, without waiting for it.
#[derive(Debug)]
struct UnsyncedDisk;

impl Disk for UnsyncedDisk {
    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        std::fs::write(path, bytes)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// Kinds: 0 to 3 are the payload of one of [`FILES`], which gets a valid envelope; 4 is a whole list file.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    let (name, content) = match kind % 5 {
        4 => (FILES[0], bytes.to_vec()),
        kind => (FILES[usize::from(kind)], seal(kind + 1, bytes)),
    };
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(name), content).unwrap();
    let (_, saved) = within(ALLOCATED_BYTES_MAX, || open(folder.path()));
    if let Some(file) = saved.set_aside.first() {
        assert!(saved.set_aside.len() == 1 && file.kept_as.is_some(), "{saved:?}");
        assert!(
            saved.current.is_none() && saved.trust.cluster.is_none() && saved.reserve.is_empty(),
            "{saved:?}"
        );
        return Err(Refused::of(&file.why));
    }
    assert_eq!(saved.current.is_some(), name == FILES[0]);
    assert!(saved.reserve.len() <= RESERVE_MAX);
    if let Some(current) = &saved.current {
        list::check(&current.held.list);
        let copy = folder.path().join("copy");
        open(&copy).0.save(current, &saved.trust, &[]).unwrap();
        let (_, again) = open(&copy);
        assert!(again.set_aside.is_empty(), "{again:?}");
        assert_eq!((&again.current, &again.trust), (&saved.current, &saved.trust));
    }
    Ok(())
}

fn open(folder: &Path) -> (ListStore, SavedState) {
    ListStore::open(folder, Arc::new(UnsyncedDisk)).unwrap()
}

fn seal(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let header = [&b"PLTHROUT"[..], &[0, kind, 0, 1], &length].concat();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), payload);
    [&header[..], &checksum.to_be_bytes(), payload].concat()
}
