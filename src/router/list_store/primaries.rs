//! Saves which services have a primary, and where, so that a router that starts without a controller sends no write to
//! a replica. An unusable file is overwritten when the router next learns of a primary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::watch;

use super::frame::{FileDefect, FileKind};
use super::record::{Record, undecodable};
use super::{Disk, TEMPORARY, read_record};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::steering::Mode;

pub(super) const FILE: &str = "primaries";
/// Shortest time between two writes, also after a failure.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The services that have a primary, each with the primary's address if it is known.
pub(crate) type Modes = BTreeMap<ServiceName, Mode>;

#[derive(Clone, PartialEq, Message)]
struct PrimariesRecord {
    /// The address of each service's primary; the text is empty if the router knows none.
    #[prost(btree_map = "string, string", tag = "1")]
    addresses: BTreeMap<String, String>,
}

impl Record for Modes {
    const KIND: FileKind = FileKind::Primaries;

    fn payload(&self) -> Vec<u8> {
        let mut addresses = BTreeMap::new();
        for (name, mode) in self {
            if let Mode::Primary(address) = mode {
                addresses.insert(
                    name.to_string(),
                    address.as_ref().map(ToString::to_string).unwrap_or_default(),
                );
            }
        }
        PrimariesRecord { addresses }.encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = PrimariesRecord::decode(payload).map_err(undecodable)?;
        let mut modes = Self::new();
        for (name, address) in record.addresses {
            modes.insert(name.parse().map_err(undecodable)?, Mode::Primary(address.parse().ok()));
        }
        Ok(modes)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct SavedPrimaries {
    path: PathBuf,
    disk: Arc<dyn Disk>,
}

impl SavedPrimaries {
    pub(crate) fn new(data_dir: &Path, disk: Arc<dyn Disk>) -> Self {
        let path = data_dir.join(FILE);
        Self { path, disk }
    }

    pub(crate) async fn read(&self) -> Modes {
        let Self { path, disk } = self.clone();
        let read = tokio::task::spawn_blocking(move || read_record(&*disk, &path)).await;
        let read = read.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
        match read {
            Ok(modes) => modes.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "the saved primaries are unusable and will be replaced");
                Modes::new()
            }
        }
    }

    /// Saves each change, and repeats a save that has failed.
    pub(crate) async fn save_changes(self, mut modes: watch::Receiver<Modes>) {
        let mut has_failed = false;
        while has_failed || modes.changed().await.is_ok() {
            let Self { path, disk } = self.clone();
            let bytes = modes.borrow_and_update().seal();
            let write = move || disk.replace(&path, &path.with_file_name(format!("{FILE}{TEMPORARY}")), &bytes);
            let error = tokio::task::spawn_blocking(write).await.ok().and_then(Result::err);
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot save the primaries; retrying");
            }
            has_failed = error.is_some();
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_of_saved_primaries() {
        let mode = |name: &str, address: &str| (name.parse().unwrap(), Mode::Primary(address.parse().ok()));
        let modes = Modes::from([mode("a", ""), mode("db", "h:1")]);
        assert_eq!(modes.payload(), b"\x0a\x03\x0a\x01a\x0a\x09\x0a\x02db\x12\x03h:1");
        assert_eq!(modes.seal()[8..12], [0, 6, 0, 1]);
        assert_eq!(Modes::open(&modes.seal()).unwrap(), modes);
    }
}
