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
use super::{Disk, HostDisk, TEMPORARY, read_record};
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
}

impl SavedRecord for Primaries {
    const KIND: FileKind = FileKind::Primaries;

    fn payload(&self) -> Vec<u8> {
        let mut record = PrimariesRecord::default();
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
        let record = PrimariesRecord::decode(payload).map_err(undecodable)?;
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

/// Makes a file say which services have a primary, but not which server that is.
fn write_without_addresses(dir: &Path, name: &str, mut primaries: Primaries) -> io::Result<()> {
    for known in primaries.values_mut() {
        known.primary = None;
    }
    if read_file(&dir.join(name)) == primaries {
        return Ok(());
    }
    write(&HostDisk, dir, name, &primaries)
}

/// Forgets the address of each primary in an outdated directory, and adds the services that the home knows to have one.
/// The caller has locked the directory.
pub(super) fn distrust(dir: &Path, home: &Path) -> io::Result<()> {
    let mut primaries = read(dir);
    primaries.extend(read_file(&home.join(HOME_PRIMARIES)));
    write_without_addresses(dir, FILE, primaries)
}

/// Keeps the file equal to the router's primaries. Clones share the file.
#[derive(Debug, Clone)]
pub(crate) struct SavedPrimaries {
    dir: PathBuf,
    /// `None` for a router that is embedded, or configured by hand.
    pub(crate) home: Option<PathBuf>,
    disk: Arc<dyn Disk>,
    current: watch::Receiver<Primaries>,
    /// What the file has. The lock lets one write run at a time.
    written: Arc<Mutex<Primaries>>,
}

impl SavedPrimaries {
    pub(crate) fn new(
        data_dir: &Path,
        home: Option<PathBuf>,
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
        let read = blocking(move || read_record::<Primaries>(&*disk, &path)).await;
        let read =
            read.inspect_err(|error| tracing::warn!(%error, "the saved primaries are unusable and will be replaced"));
        let saved = read.ok().flatten().unwrap_or_default();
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
                && let Err(error) = write_without_addresses(home, HOME_PRIMARIES, current.clone())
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
            assert_eq!(primaries.payload(), [of_0_12, further].concat());
            assert_eq!(primaries.seal()[8..12], [0, 6, 0, 1]);
            assert_eq!(Primaries::open(&primaries.seal()).unwrap(), primaries);
        }
    }
}
