//! Saves the last primary of each service, so that a router that starts without a controller goes on forwarding. An
//! unusable file is overwritten when the router next learns of a primary.
//!
//! The router's home gets the same record without the addresses. If the disk of the data directory is missing, that
//! tells the router which services of an older list it must not spread over all servers.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

use super::frame::{FileDefect, FileKind};
use super::record::{SavedRecord, undecodable};
use super::{Disk, Generation, HostDisk, ListStore, TEMPORARY, read_record};
use pilothouse_balancer_rules::following::{Known, Primaries};
use pilothouse_balancer_rules::verdicts::Primary;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_ops::blocking;

/// The file in the data directory.
pub(super) const FILE: &str = "primaries";
/// The file in the home.
pub const HOME_PRIMARIES: &str = "router-primaries";
/// Time after a failed write before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two writes.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// The home of a router that runs as a daemon.
#[derive(Debug, Clone)]
pub struct Home {
    /// The directory that has `router.toml`.
    pub dir: PathBuf,
    /// Whether the data directory is outdated, and its file still has the primaries, as on a read-only disk.
    pub has_outdated_data: bool,
}

#[derive(Clone, PartialEq, Message)]
struct PrimariesRecord {
    /// The address of each service's primary; the text is empty if the router knows none.
    #[prost(btree_map = "string, string", tag = "1")]
    addresses: BTreeMap<String, String>,
    /// The term of each primary, unless it is 0.
    #[prost(btree_map = "string, uint64", tag = "2")]
    terms: BTreeMap<String, u64>,
    /// See `Known::epoch`.
    #[prost(btree_map = "string, uint32", tag = "3")]
    epochs: BTreeMap<String, u32>,
    /// Whether the writer also keeps the kinds in the saved lists up to date. An older release drops this field.
    #[prost(bool, tag = "4")]
    updates_lists: bool,
}

impl SavedRecord for PrimariesRecord {
    const KIND: FileKind = FileKind::Primaries;

    fn payload(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        Self::decode(payload).map_err(undecodable)
    }
}

impl SavedRecord for Primaries {
    const KIND: FileKind = FileKind::Primaries;

    fn payload(&self) -> Vec<u8> {
        let mut record = PrimariesRecord {
            updates_lists: true,
            ..PrimariesRecord::default()
        };
        for (name, Known { primary, epoch }) in self {
            record.epochs.extend(epoch.map(|epoch| (name.to_string(), epoch.get())));
            let address = primary.as_ref().map(|primary| primary.address.to_string());
            record.addresses.insert(name.to_string(), address.unwrap_or_default());
            if let Some(primary) = primary.as_ref().filter(|primary| primary.term > 0) {
                record.terms.insert(name.to_string(), primary.term);
            }
        }
        record.encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = PrimariesRecord::from_payload(payload)?;
        let mut primaries = Self::new();
        for (name, address) in record.addresses {
            let term = record.terms.get(&name).copied().unwrap_or(0);
            let epoch = record.epochs.get(&name).copied().and_then(Epoch::new);
            let primary = address.parse().ok().map(|address| Primary { term, address });
            primaries.insert(name.parse().map_err(undecodable)?, Known { primary, epoch });
        }
        Ok(primaries)
    }
}

/// The saved primaries; none if their file is missing or unusable.
pub(super) fn read(dir: &Path) -> Primaries {
    read_file(&dir.join(FILE))
}

fn read_file(file: &Path) -> Primaries {
    read_record(&HostDisk, file).ok().flatten().unwrap_or_default()
}

fn write(disk: &dyn Disk, dir: &Path, name: &str, primaries: &Primaries) -> io::Result<()> {
    let temporary = dir.join(format!("{name}{TEMPORARY}"));
    disk.replace(&dir.join(name), &temporary, &primaries.seal())
}

fn without_addresses(mut primaries: Primaries) -> Primaries {
    for known in primaries.values_mut() {
        known.primary = None;
    }
    primaries
}

fn write_if_different(dir: &Path, name: &str, primaries: &Primaries) -> io::Result<()> {
    if read_file(&dir.join(name)) == *primaries {
        return Ok(());
    }
    write(&HostDisk, dir, name, primaries)
}

/// What counts of the `saved` primaries of an outdated directory: which services have a primary, but not which server
/// that is. The home knows of further such services.
fn distrusted(mut saved: Primaries, home: &Path) -> Primaries {
    saved.extend(read_file(&home.join(HOME_PRIMARIES)));
    without_addresses(saved)
}

/// Forgets the address of each primary in an outdated directory. The caller has locked the directory.
pub(super) fn distrust(dir: &Path, home: &Path) -> io::Result<()> {
    write_if_different(dir, FILE, &distrusted(read(dir), home))
}

impl ListStore {
    /// Makes the saved lists agree with the file, if an older release has written it. Release 0.12 notes only there
    /// that a primary has ended, so after a rollback, the kinds in the lists would bring that primary back.
    pub(super) fn correct_kinds(&self, lists: [(&str, &mut Option<Generation>); 2]) {
        let record = read_record::<PrimariesRecord>(&*self.disk, &self.dir.join(FILE));
        let Some(mut record) = record.ok().flatten().filter(|record| !record.updates_lists) else {
            return;
        };
        let mut files = Vec::new();
        for (file, list) in lists {
            let Some(list) = list else { continue };
            let before = list.with_primary.len();
            list.with_primary
                .retain(|name| record.addresses.contains_key(name.as_str()));
            if list.with_primary.len() < before {
                files.push((file, list.seal()));
            }
        }
        // This file comes last, so that the next start repeats the correction after a failure.
        record.updates_lists = true;
        files.push((FILE, record.seal()));
        for (file, bytes) in files.iter().filter(|_| self.is_locked()) {
            let temporary = self.dir.join(format!("{file}{TEMPORARY}"));
            if let Err(error) = self.disk.replace(&self.dir.join(file), &temporary, bytes) {
                return tracing::warn!(%error, file, "cannot update a file of an older release");
            }
        }
    }
}

/// Keeps the file equal to the router's primaries. Clones share the file.
#[derive(Debug, Clone)]
pub(crate) struct SavedPrimaries {
    dir: PathBuf,
    /// `None` for a router that is embedded, or configured by hand.
    pub(crate) home: Option<Home>,
    disk: Arc<dyn Disk>,
    current: watch::Receiver<Primaries>,
    /// What the file has. The lock lets one write run at a time.
    written: Arc<Mutex<Primaries>>,
}

impl SavedPrimaries {
    pub(crate) fn new(
        data_dir: &Path,
        home: Option<Home>,
        disk: Arc<dyn Disk>,
        current: watch::Receiver<Primaries>,
    ) -> Self {
        Self {
            dir: data_dir.to_owned(),
            home,
            disk,
            current,
            written: Arc::default(),
        }
    }

    pub(crate) async fn read(&self) -> Primaries {
        let disk = self.disk.clone();
        let path = self.dir.join(FILE);
        let outdating_home = self.home.clone().filter(|home| home.has_outdated_data);
        let saved = blocking(move || {
            let read = read_record::<Primaries>(&*disk, &path);
            let read = read
                .inspect_err(|error| tracing::warn!(%error, "the saved primaries are unusable and will be replaced"));
            let saved = read.ok().flatten().unwrap_or_default();
            match outdating_home {
                Some(home) => distrusted(saved, &home.dir),
                None => saved,
            }
        })
        .await;
        self.written.lock().clone_from(&saved);
        saved
    }

    /// Writes the current primaries, unless the file has them.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let file = self.clone();
        blocking(move || {
            let mut written = file.written.lock();
            let current = file.current.borrow().clone();
            // The home comes first, so that it never knows less than the directory. It may be read-only.
            if let Some(home) = &file.home
                && let Err(error) = write_if_different(&home.dir, HOME_PRIMARIES, &without_addresses(current.clone()))
            {
                tracing::warn!(%error, "cannot note in the home which services have a primary");
            }
            if *written != current {
                write(&*file.disk, &file.dir, FILE, &current)?;
                *written = current;
            }
            Ok(())
        })
        .await
    }

    /// Saves each change, and repeats a save that has failed.
    pub(crate) async fn save_changes(mut self) {
        // The home's file may be from before a rollback to a release that does not keep it.
        self.current.mark_changed();
        let mut has_failed = false;
        while has_failed || self.current.changed().await.is_ok() {
            let error = self.save().await.err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot save the primaries; retrying");
            }
            has_failed = error.is_some();
            tokio::time::sleep(if has_failed { RETRY_INTERVAL } else { WRITE_PAUSE }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_of_saved_primaries() {
        let of_0_12 = b"\x0a\x03\x0a\x01a\x0a\x09\x0a\x02db\x12\x03h:1";
        let numbers = b"\x12\x06\x0a\x02db\x10\x07\x1a\x06\x0a\x02db\x10\x02";
        for (term, epoch, further) in [(0, None, &b""[..]), (7, Epoch::new(2), numbers)] {
            let address = "h:1".parse().unwrap();
            let primary = Some(Primary { term, address });
            let primaries = Primaries::from([
                ("a".parse().unwrap(), Known::default()),
                ("db".parse().unwrap(), Known { primary, epoch }),
            ]);
            let of_0_13 = [of_0_12, further].concat();
            assert_eq!(Primaries::from_payload(&of_0_13).unwrap(), primaries);
            assert_eq!(primaries.payload(), [&of_0_13[..], b"\x20\x01"].concat());
            assert_eq!(primaries.seal()[8..12], [0, 6, 0, 1]);
            assert_eq!(Primaries::open(&primaries.seal()).unwrap(), primaries);
        }
    }

    #[test]
    fn a_primary_that_an_older_release_has_ended_leaves_the_saved_list() {
        // With this release's file, the router has crashed after it saved a list with a new service.
        for (updates_lists, expected) in [(false, &["ldap"][..]), (true, &["db", "ldap"])] {
            let dir = tempfile::tempdir().unwrap();
            let mut list = crate::fixtures::generation(5, &[1]);
            list.with_primary = ["db", "ldap"].map(|name| name.parse().unwrap()).into();
            std::fs::write(dir.path().join("list.current"), list.seal()).unwrap();
            let record = PrimariesRecord {
                addresses: [("ldap".to_owned(), "h:1".to_owned())].into(),
                updates_lists,
                ..PrimariesRecord::default()
            };
            std::fs::write(dir.path().join(FILE), record.seal()).unwrap();
            for start in 1..=2 {
                let (_, saved) = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
                let kinds = saved.current.unwrap().with_primary;
                assert_eq!(
                    Vec::from_iter(kinds.iter().map(ToString::to_string)),
                    expected,
                    "start {start}"
                );
                assert!(read(dir.path())[&"ldap".parse().unwrap()].primary.is_some());
            }
        }
    }
}
