//! Writes the applied state to a snapshot file, and reads it back.
//!
//! [`pilothouse_storage::SnapshotFile`] makes the file durable and verifies it; [`codec`] encodes its records. A snapshot
//! that needs a newer build is an error: nothing in it is skipped.
//!
//! Before an upgrade raises the feature level, a round trip writes the state at the new level and reads it back.
//!
//! Terms: feature level in `guide/concepts.md`; round trip in `controller/admin/upgrade/report.rs`.

use std::io::{self, Read, Write};
use std::path::PathBuf;

use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};

use crate::codec;
use crate::codec::{CodecError, SnapshotDecoder, encode_snapshot};
use crate::types::TypeConfig;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_proto::store;
use pilothouse_storage::snapshots::snapshot_file::{CHUNK_BYTES_MAX, SnapshotWriter};
use pilothouse_storage::{SnapshotError, SnapshotFile, SnapshotFiles};

/// openraft's description of a snapshot: last entry and membership.
pub type Meta = SnapshotMetaOf<TypeConfig>;
/// A snapshot in openraft's types.
pub(crate) type RaftSnapshot = SnapshotOf<TypeConfig, SnapshotFile>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] SnapshotError),
    #[error("snapshot {} cannot be used: {source}", path.display())]
    Content { path: PathBuf, source: CodecError },
    #[error("snapshot {} is inconsistent: it states {stated:?} and contains {contained:?}", path.display())]
    Inconsistent {
        path: PathBuf,
        stated: Option<LogPosition>,
        contained: Option<LogPosition>,
    },
    #[error("cannot make a snapshot: no log entry was applied yet")]
    NothingApplied,
    #[error("another trial of a feature level is running on this controller: try again when it has ended")]
    Busy,
    #[error(
        "what is written at feature level {level} is read back as something else: report this, and do not finalize"
    )]
    Changed { level: FeatureLevel },
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::File(error) => error.into(),
            error @ (Error::Content { .. } | Error::Inconsistent { .. } | Error::Changed { .. }) => {
                Self::new(io::ErrorKind::InvalidData, error)
            }
            Error::NothingApplied => Self::new(io::ErrorKind::InvalidInput, error),
            Error::Busy => Self::new(io::ErrorKind::ResourceBusy, error),
        }
    }
}

impl Error {
    /// Whether the cause is only a lack of disk space or file descriptors. Nothing is damaged, and a later attempt may
    /// succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::File(error) if error.is_transient())
    }

    /// Whether a newer build wrote the snapshot, and only a newer build can read it.
    pub fn needs_newer_build(&self) -> bool {
        match self {
            Self::File(error) => matches!(error, SnapshotError::NewerFormat { .. }),
            Self::Content { source, .. } => matches!(source, CodecError::NewerLevel { .. }),
            Self::Inconsistent { .. } | Self::NothingApplied | Self::Busy | Self::Changed { .. } => false,
        }
    }
}

/// Writes a state as the newest snapshot. It is durable when this returns.
pub fn write(files: &SnapshotFiles, state: &ClusterState) -> Result<SnapshotFile, Error> {
    write_in_steps(files, state, &mut || ())
}

/// Works like [`write`], and calls `after_step` for each record that it writes and each chunk that it verifies.
pub(crate) fn write_in_steps(
    files: &SnapshotFiles,
    state: &ClusterState,
    after_step: &mut dyn FnMut(),
) -> Result<SnapshotFile, Error> {
    Ok(files.install(&copy_in_steps(files, state, after_step)?)?)
}

/// Result of a successful trial of a feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelRoundTrip {
    /// Size of the snapshot at that level.
    pub bytes: u64,
}

/// Checks that this build can write and read a state at a feature level: writes it to a temporary file and reads it
/// back.
pub fn try_level(files: &SnapshotFiles, state: &ClusterState, level: FeatureLevel) -> Result<LevelRoundTrip, Error> {
    let state = ClusterState {
        level: Some(level),
        ..state.clone()
    };
    let file = copy(files, &state)?;
    if read(&file)? != state {
        return Err(Error::Changed { level });
    }
    Ok(LevelRoundTrip {
        bytes: file.length_bytes(),
    })
}

/// Writes a state to a temporary file, which is removed when the returned handle is dropped.
pub fn copy(files: &SnapshotFiles, state: &ClusterState) -> Result<SnapshotFile, Error> {
    copy_in_steps(files, state, &mut || ())
}

fn copy_in_steps(
    files: &SnapshotFiles,
    state: &ClusterState,
    after_step: &mut dyn FnMut(),
) -> Result<SnapshotFile, Error> {
    let position = state.applied.ok_or(Error::NothingApplied)?;
    encode(files.create(position)?, position, encode_snapshot(state), after_step)
}

/// Writes a backup, which also has the kinds of the services. `begin` decides where it goes.
pub(crate) fn back_up(
    begin: impl FnOnce(LogPosition) -> Result<SnapshotWriter, SnapshotError>,
    state: &ClusterState,
    kinds: store::Primaries,
) -> Result<SnapshotFile, Error> {
    let position = state.applied.ok_or(Error::NothingApplied)?;
    encode(
        begin(position)?,
        position,
        codec::encode_backup(state, kinds),
        &mut || (),
    )
}

/// What a backup says about the kinds of the services. Backups before version 0.13 say nothing.
pub fn kinds(file: &SnapshotFile) -> Result<store::Primaries, Error> {
    let mut decoder = SnapshotDecoder::default();
    feed(file, &mut decoder, |decoder| decoder.partial().is_some())?;
    Ok(decoder.kinds)
}

fn encode(
    mut writer: SnapshotWriter,
    position: LogPosition,
    records: impl Iterator<Item = Vec<u8>>,
    after_step: &mut dyn FnMut(),
) -> Result<SnapshotFile, Error> {
    for record in records {
        writer.write_all(&record).map_err(|source| SnapshotError::Io {
            operation: "write",
            path: PathBuf::from(format!("of {}.{}", position.term, position.index)),
            source,
        })?;
        after_step();
    }
    Ok(writer.finish_in_steps(after_step)?)
}

pub fn read(file: &SnapshotFile) -> Result<ClusterState, Error> {
    read_with(file, SnapshotDecoder::default())
}

pub(crate) fn read_with(file: &SnapshotFile, mut decoder: SnapshotDecoder) -> Result<ClusterState, Error> {
    feed(file, &mut decoder, |_| false)?;
    let state = decoder.finish().map_err(unusable(file))?;
    let stated = Some(file.position());
    let contained = state.applied;
    if stated != contained {
        return Err(Error::Inconsistent {
            path: file.path().to_path_buf(),
            stated,
            contained,
        });
    }
    Ok(state)
}

/// Reads openraft's description of a snapshot from the start of its file.
pub fn meta(file: &SnapshotFile) -> Result<Meta, Error> {
    let mut decoder = SnapshotDecoder::default();
    feed(file, &mut decoder, |decoder| decoder.partial().is_some())?;
    let state = decoder
        .partial()
        .ok_or(CodecError::Absent {
            what: "the snapshot's header",
        })
        .map_err(unusable(file))?;
    meta_of(state).map_err(unusable(file))
}

/// openraft's description of a snapshot of this state.
pub fn meta_of(state: &ClusterState) -> Result<Meta, CodecError> {
    Ok(Meta {
        last_log_id: state.applied.map(codec::log_id_at),
        last_membership: stored_membership(state)?,
    })
}

/// The applied membership in openraft's types.
pub fn stored_membership(state: &ClusterState) -> Result<StoredMembershipOf<TypeConfig>, CodecError> {
    let Some(applied) = &state.membership else {
        return Ok(StoredMembershipOf::<TypeConfig>::default());
    };
    let membership = codec::membership_to_raft(&applied.membership)?;
    Ok(StoredMembershipOf::<TypeConfig>::new(
        Some(codec::log_id_at(applied.position)),
        membership,
    ))
}

/// Passes the file's content to the decoder, until the file ends or the decoder has `enough`.
fn feed(
    file: &SnapshotFile,
    decoder: &mut SnapshotDecoder,
    enough: impl Fn(&SnapshotDecoder) -> bool,
) -> Result<(), Error> {
    let mut content = file.content();
    let mut piece = vec![0; CHUNK_BYTES_MAX];
    while !enough(decoder) {
        let read = content.read(&mut piece);
        let length = read.map_err(|source| SnapshotError::Io {
            operation: "read",
            path: file.path().to_path_buf(),
            source,
        })?;
        if length == 0 {
            break;
        }
        decoder.push(&piece[..length]).map_err(unusable(file))?;
    }
    Ok(())
}

fn unusable(file: &SnapshotFile) -> impl Fn(CodecError) -> Error + '_ {
    |source| Error::Content {
        path: file.path().to_path_buf(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use pilothouse_domain::feature::Announcement;
    use pilothouse_domain::ids::{ControllerId, Incarnation};
    use pilothouse_domain::negotiation::ProtocolRange;
    use pilothouse_storage::FreeSpace;
    use pilothouse_storage::files::free_space::SNAPSHOT_LEAVES_BYTES;

    fn announcement(n: u64) -> (ControllerId, Announcement) {
        let controller = ControllerId::new(n).unwrap();
        let build = Announcement {
            controller,
            incarnation: Incarnation::from_u128(n.into()),
            software_version: "1".into(),
            level_min: FeatureLevel::ONE,
            level_max: FeatureLevel::THREE,
            protocols: ProtocolRange::SUPPORTED,
            start: None,
        };
        (controller, build)
    }

    #[test]
    fn writing_can_pause_after_each_record_and_while_it_verifies() {
        let directory = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(directory.path()).unwrap();
        let state = ClusterState {
            applied: Some(LogPosition { term: 1, index: 7 }),
            level: Some(FeatureLevel::ONE),
            banned: ["edge-1", "edge-2"].map(|id| id.parse().unwrap()).into(),
            ..ClusterState::default()
        };
        let (records, mut steps) = (encode_snapshot(&state).count(), 0);
        write_in_steps(&files, &state, &mut || steps += 1).unwrap();
        assert!(steps > records, "{steps} steps for {records} records");
    }

    #[test]
    fn a_trial_leaves_no_file_and_detects_a_state_that_changes() {
        let directory = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(directory.path()).unwrap();
        let applied = Some(LogPosition { term: 1, index: 7 });
        let mut state = ClusterState {
            applied,
            level: Some(FeatureLevel::ONE),
            ..ClusterState::default()
        };
        state.announcements.extend([announcement(1)]);
        let trial = try_level(&files, &state, FeatureLevel::THREE).unwrap();
        assert!(trial.bytes > 0);

        // Simulates a field that the other format would lose.
        state
            .announcements
            .insert(ControllerId::new(9).unwrap(), announcement(2).1);
        let lost = try_level(&files, &state, FeatureLevel::THREE);
        assert!(
            matches!(
                lost,
                Err(Error::Changed {
                    level: FeatureLevel::THREE
                })
            ),
            "{lost:?}"
        );
        let unread = try_level(
            &files,
            &state,
            FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1).unwrap(),
        );
        assert!(matches!(unread, Err(Error::Content { .. })), "{unread:?}");
        assert!(matches!(
            try_level(&files, &ClusterState::default(), FeatureLevel::THREE),
            Err(Error::NothingApplied)
        ));
        assert!(files.newest().is_none());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_snapshot_needs_as_much_space_as_the_newest_beside_the_log() {
        let applied = Some(LogPosition { term: 1, index: 7 });
        let mut state = ClusterState {
            applied,
            level: Some(FeatureLevel::ONE),
            ..ClusterState::default()
        };
        state.announcements.extend((1..50).map(announcement));
        let (directory, free) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU64::new(u64::MAX)));
        let free_bytes = free.clone();
        let free_space = FreeSpace::from_fn(move |_| Ok(free_bytes.load(Ordering::Relaxed)));
        let files = SnapshotFiles::open_with(directory.path(), free_space).unwrap();
        let written = write(&files, &state).unwrap().length_bytes();

        let needed = SNAPSHOT_LEAVES_BYTES + written;
        free.store(needed, Ordering::Relaxed);
        assert_eq!(try_level(&files, &state, FeatureLevel::ONE).unwrap().bytes, written);
        free.store(needed - 1, Ordering::Relaxed);
        for error in [
            try_level(&files, &state, FeatureLevel::ONE).map(drop),
            write(&files, &state).map(drop),
        ] {
            let (text, transient) = error
                .map_err(|error| (error.to_string(), error.is_transient()))
                .unwrap_err();
            assert!(transient && text.contains("free some space"), "{text}");
            assert!(
                text.contains(&format!("{needed} are needed")),
                "it must fail before anything is written: {text}"
            );
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
