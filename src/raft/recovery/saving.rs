//! Saves a snapshot as a backup file. It is written under a temporary name first, so that an incomplete one never has
//! the final name.

use std::io::{self, Write};
use std::path::Path;

use super::{Error, state_in};
use crate::codec::{SnapshotDecoder, encode_backup};
use crate::state::snapshot;
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::host::files::NewFile;
use pilothouse_proto::store;
use pilothouse_storage::SnapshotFile;
use pilothouse_storage::snapshots::snapshot_file::{FRAME_BYTES, SnapshotWriter};

/// Snapshots are readable by their owner only: they contain every router, and hashes of tokens.
const MODE: u32 = 0o600;
/// Suffix of the name of an incomplete snapshot that a build up to 0.5 left behind.
pub const UNFINISHED: &str = ".part";

/// An incomplete snapshot file. It is deleted when this is dropped.
#[derive(Debug)]
pub struct UnfinishedSnapshot(NewFile);

impl UnfinishedSnapshot {
    /// Creates the file that will replace the one that `target` leads to, which must be a regular file or missing.
    pub fn begin(target: &Path) -> Result<Self, Error> {
        let new = NewFile::begin(target, MODE).map_err(|source| Error::Write {
            path: target.to_path_buf(),
            source,
        })?;
        // Only a privileged user can keep the file's owner. A backup with another owner is better than no backup.
        let _ = new.keep_owner();
        Ok(Self(new))
    }

    /// Syncs and checks the whole file. Returns `None` for an undamaged file that only a newer build can read.
    pub fn verify(&self) -> Result<Option<(SnapshotFile, ClusterState)>, Error> {
        self.0.file().sync_all().map_err(|why| self.failed(why))?;
        match state_in(self.0.temporary()) {
            Err(Error::Snapshot(why @ snapshot::Error::Content { .. })) if why.needs_newer_build() => Ok(None),
            read => read.map(Some),
        }
    }

    /// The file that `commit` replaces. It differs from the path of `begin` if that is a link.
    pub fn target(&self) -> &Path {
        self.0.target()
    }

    /// Replaces the target. The caller has synced and checked the file.
    pub fn commit(self) -> Result<(), Error> {
        self.0.commit().map_err(|error| self.failed(error.why))
    }

    fn failed(&self, source: io::Error) -> Error {
        let path = self.0.target().to_path_buf();
        Error::Write { path, source }
    }
}

impl Write for UnfinishedSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.file().flush()
    }
}

/// The state of a running controller, which takes no disk space until it is saved. Its functions block.
#[derive(Debug)]
pub struct Backup {
    pub(super) state: ClusterState,
    pub(super) kinds: store::Primaries,
}

impl Backup {
    /// The size that its file will have.
    pub fn length_bytes(&self) -> u64 {
        let records = encode_backup(&self.state, self.kinds.clone());
        FRAME_BYTES + records.map(|record| record.len() as u64).sum::<u64>()
    }

    /// Writes and checks the file. After an error `target` is unchanged.
    pub fn save_as(self, target: &Path) -> Result<(), Error> {
        let saving = UnfinishedSnapshot::begin(target)?;
        let begin = |position| SnapshotWriter::into_file(saving.0.temporary(), position);
        let file = snapshot::back_up(begin, &self.state, self.kinds)?;
        snapshot::read_with(&file, SnapshotDecoder::without_routers())?;
        saving.commit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::state_without_routers;
    use pilothouse_domain::command::Registration;
    use pilothouse_domain::feature::FeatureLevel;
    use pilothouse_domain::ids::{BootId, RouterId};
    use pilothouse_domain::negotiation::ProtocolRange;
    use pilothouse_domain::state::LogPosition;

    #[test]
    fn backup_is_whole_and_can_be_read_without_its_routers() {
        let folder = tempfile::tempdir().unwrap();
        let mut state = ClusterState {
            applied: Some(LogPosition { term: 1, index: 1 }),
            level: Some(FeatureLevel::SUPPORTED),
            banned: [RouterId::new("thief").unwrap()].into(),
            ..ClusterState::default()
        };
        let without_routers = state.clone();
        let registration = Registration {
            router: RouterId::new("edge-1").unwrap(),
            boot: BootId::from_u128(1),
            sequence: 1,
            software_version: "test".to_owned(),
            protocols: ProtocolRange::SUPPORTED,
            labels: Default::default(),
            keys: Vec::new(),
        };
        assert!(
            state
                .routers
                .push_with(&registration, &Default::default(), &Default::default())
        );
        let path = folder.path().join("backup");
        let backup = Backup {
            state: state.clone(),
            kinds: Default::default(),
        };
        let length_bytes = backup.length_bytes();
        backup.save_as(&path).unwrap();
        assert_eq!(path.metadata().unwrap().len(), length_bytes);
        assert_eq!(state_in(&path).unwrap().1, state);
        assert_eq!(state_without_routers(&path).unwrap(), without_routers);
    }

    #[test]
    fn accepts_a_snapshot_of_a_newer_level_unless_it_is_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let directory =
            pilothouse_storage::Directory::open_with(&folder.path().join("data"), Default::default()).unwrap();
        let state = ClusterState {
            applied: Some(LogPosition { term: 1, index: 1 }),
            level: FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1),
            ..ClusterState::default()
        };
        let mut bytes = snapshot::copy(&directory.snapshots(), &state)
            .unwrap()
            .read_chunk(0)
            .unwrap()
            .to_vec();
        let save = |name: &str, bytes: &[u8]| {
            let mut saving = UnfinishedSnapshot::begin(&folder.path().join(name)).unwrap();
            saving.write_all(bytes).unwrap();
            saving.verify().map(|read| read.is_some()).ok()
        };
        assert_eq!(save("newer", &bytes), Some(false));
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(save("damaged", &bytes), None);
    }
}
