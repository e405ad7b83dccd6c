//! The address, clock and disk of a host. The other half is in `kernel`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use rand::prelude::*;

pub(crate) const DISK_BYTES: i64 = 1 << 32;
const SECTOR_BYTES: u64 = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host(pub(crate) u8);

/// The fields of `struct host` in `kernel.h`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setting {
    ClockOffsetMs,
    SyncUs,
    UsedBytes,
    StallAtSync,
}

impl Host {
    pub(crate) const OUTSIDER: Self = Self(99);
    pub(crate) const OPERATOR: Self = Self(200);
    pub(crate) const NAMESERVER: Self = Self(253);
    /// Drops all packets.
    pub(crate) const DEAD: Self = Self(254);

    pub(crate) fn ip(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 1, self.0)
    }

    pub(crate) fn port(self, port: u16) -> SocketAddr {
        (self.ip(), port).into()
    }

    pub(crate) fn set(self, setting: Setting, value: i64) {
        let kernel = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open("kernel")
            .unwrap();
        kernel
            .write_all_at(&value.to_ne_bytes(), self.offset_of(setting))
            .unwrap();
    }

    /// Whether its disk has reached the sync of [`Setting::StallAtSync`].
    pub(crate) fn is_stalled(self) -> bool {
        let mut value = [0; 8];
        let kernel = File::open("kernel").unwrap();
        kernel
            .read_exact_at(&mut value, self.offset_of(Setting::StallAtSync))
            .unwrap();
        i64::from_ne_bytes(value) < 0
    }

    fn offset_of(self, setting: Setting) -> u64 {
        8 * (4 * u64::from(self.0) + setting as u64)
    }
}

/// All files below a directory, in order.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    let mut all: Vec<_> = entries
        .flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] })
        .collect();
    all.sort();
    all
}

/// Gives each file one of the sizes, and each sector one of the contents, that it had since its last sync. Returns the
/// number of writes that were not synced.
pub(crate) fn cut_power(directory: &Path, rng: &mut StdRng) -> usize {
    let (tears, mut unsynced) = (rng.random_bool(0.5), 0);
    for path in files(directory) {
        let file = File::options().write(true).open(path).unwrap();
        let metadata = file.metadata().unwrap();
        let undo_path = format!("undo/{}", metadata.ino());
        let Ok(undo) = fs::read(&undo_path) else { continue };
        let writes = unsynced_writes(undo.into());
        let mut kept_writes = || if tears { rng.random_range(0..=writes.len()) } else { 0 };
        let mut kept_by_sector = BTreeMap::new();
        for (number, (mut offset, _, mut replaced)) in writes.iter().cloned().enumerate().rev() {
            while !replaced.is_empty() {
                let part = replaced.split_to(replaced.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
                if number
                    >= *kept_by_sector
                        .entry(offset / SECTOR_BYTES)
                        .or_insert_with(&mut kept_writes)
                {
                    file.write_all_at(&part, offset).unwrap();
                }
                offset += part.len() as u64;
            }
        }
        let size = writes
            .get(kept_writes())
            .map_or(u64::MAX, |(_, size_before, _)| *size_before);
        file.set_len(size.min(metadata.len())).unwrap();
        fs::remove_file(undo_path).unwrap();
        unsynced += writes.len();
    }
    unsynced
}

/// Reads `struct undo` of `files.c`: the offset of each write, the size before it, and the bytes that it replaced.
fn unsynced_writes(mut undo: Bytes) -> Vec<(u64, u64, Bytes)> {
    let (size, mut writes) = (undo.len(), BTreeMap::new());
    while undo.has_remaining() {
        let place = (size - undo.len()) as u64;
        match (undo.get_u64_ne(), undo.get_u64_ne(), undo.get_u64_ne()) {
            (synced, 0, _) => writes = writes.split_off(&synced),
            (offset, length, size_before) => {
                _ = writes.insert(place, (offset, size_before, undo.split_to(length as usize)))
            }
        }
    }
    writes.into_values().collect()
}

/// Makes all writes on all hosts durable, as Linux does after some time.
pub(crate) fn write_back() {
    files(Path::new("undo")).iter().try_for_each(fs::remove_file).unwrap();
}

/// Empties or shortens a file, or flips a bit of it.
pub(crate) fn damage(path: &Path, rng: &mut StdRng) {
    let mut content = fs::read(path).unwrap();
    let Some(at) = (0..content.len()).choose(rng) else {
        return;
    };
    match rng.random_range(0..3) {
        0 => content.clear(),
        1 => content.truncate(at),
        _ => content[at] ^= 1 << rng.random_range(0..8),
    }
    eprintln!("damaging {}", path.display());
    fs::write(path, content).unwrap();
}
