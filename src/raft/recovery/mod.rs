//! The steps of a recovery after a disaster, and of a backup. This module reads the state of a stopped controller or of
//! a snapshot file, and makes a data directory from which one controller continues alone. It also copies the state of a
//! running controller. Nothing here runs Raft.
//!
//! To *salvage* a damaged data directory is to take the state that can still be read from it, and to give up the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::RaftLogStorage as _;

use super::network::discovery;
use super::node::Node;
use super::{codec, types};
use crate::errors::PeerError;
use crate::log::store::{LogStore, each_from, read};
use crate::network::peer_record::PeerRecord;
use crate::peers::dial::Dial;
use crate::state::machine::{RestoreError, StateMachine};
use crate::state::snapshot;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, Incarnation};
use pilothouse_domain::membership::{Member, Membership};
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::store;
use pilothouse_storage::recovery::Remains;
use pilothouse_storage::snapshots::snapshot_file::SnapshotWriter;
use pilothouse_storage::{
    Assignment, Directory, DirectoryOptions, LogError, OpenError, SideFile, SnapshotError, SnapshotFile,
};

mod saving;

pub use saving::{Backup, UNFINISHED, UnfinishedSnapshot};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: std::io::Error },
}

impl Error {
    /// Whether data is missing or damaged, as opposed to out of reach or too new. Only then may a salvage drop any.
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) | Self::Open(OpenError::Log { source: error, .. }) => matches!(
                error,
                LogError::Damaged { .. }
                    | LogError::Gap { .. }
                    | LogError::Shortened { .. }
                    | LogError::VoteLost { .. }
            ),
            Self::Open(error) => matches!(error, OpenError::LogLost { .. } | OpenError::DamagedStarts { .. }),
            Self::Restore(error) => matches!(error, RestoreError::Gap { .. }),
            Self::Snapshot(_) | Self::Write { .. } => false,
        }
    }

    /// The message for an operator who already salvages the data, and needs no advice to do so.
    pub fn while_salvaging(&self) -> String {
        let damage = match self {
            Self::Log(error) | Self::Open(OpenError::Log { source: error, .. }) => error.damage(),
            _ => None,
        };
        damage.unwrap_or_else(|| self.to_string())
    }
}

/// Returns the state in a data directory. That is the newest snapshot with every entry of the log applied, committed or
/// not. Without the other members it is unknown which of the last entries were committed, and an acknowledged entry
/// must not be lost.
pub fn state_of(directory: &Directory) -> Result<ClusterState, Error> {
    let log = LogStore::open(directory)?;
    let mut state = StateMachine::open(directory, &log)?.applied().read(ClusterState::clone);
    let next = state.applied.map_or(0, |applied| applied.index.saturating_add(1));
    each_from(directory.log().as_ref(), next, |entry| apply(&mut state, entry))?;
    Ok(state)
}

/// The newest snapshot of a damaged directory, with the entries that follow it without a gap.
pub fn salvaged_state(remains: &Remains<'_>) -> Result<ClusterState, Error> {
    let newest = remains.snapshots.newest().map(|file| snapshot::read(&file));
    let mut state = newest.transpose()?.unwrap_or_default();
    let Some(log) = remains.log else { return Ok(state) };
    // The entries are read one by one, because a damaged entry fails the whole read. The first entry that is missing or
    // unreadable ends the loop. A read returns one entry even with a limit of 0 bytes.
    loop {
        let next = state.applied.map_or(0, |applied| applied.index.saturating_add(1));
        match read(log, next, next.saturating_add(1), 0).unwrap_or_default().pop() {
            Some(entry) if entry.log_id.index == next => apply(&mut state, entry),
            _ => return Ok(state),
        }
    }
}

fn apply(state: &mut ClusterState, entry: types::Entry) {
    let position = codec::position(&entry.log_id);
    match entry.payload {
        EntryPayload::Blank => state.apply_blank(position),
        EntryPayload::Membership(membership) => {
            state.apply_membership(position, codec::membership_from_raft(&membership));
        }
        EntryPayload::Normal(command) => drop(state.apply(position, &command)),
    }
}

/// Checks a snapshot file as a whole, and returns its state.
pub fn state_in(path: &Path) -> Result<(SnapshotFile, ClusterState), Error> {
    let file = SnapshotFile::open(path).map_err(snapshot::Error::from)?;
    let state = snapshot::read(&file)?;
    Ok((file, state))
}

/// Like [`state_in`], but leaves the registered routers out. A running controller has no memory for a second fleet.
pub fn state_without_routers(path: &Path) -> Result<ClusterState, Error> {
    let file = SnapshotFile::open(path).map_err(snapshot::Error::from)?;
    Ok(snapshot::read_with(&file, codec::SnapshotDecoder::without_routers())?)
}

/// Makes a data directory with this state. It is durable when this returns. After an error the caller removes it.
pub async fn make_directory(
    path: &Path,
    incarnation: Incarnation,
    id: ControllerId,
    state: &ClusterState,
) -> Result<(), Error> {
    let (Some(identity), Some(applied)) = (state.identity, state.applied) else {
        return Err(snapshot::Error::NothingApplied.into());
    };
    let directory = Directory::open_with(
        path,
        DirectoryOptions {
            new_incarnation: incarnation,
            ..DirectoryOptions::default()
        },
    )?;
    directory.assign(Assignment {
        cluster: identity.cluster,
        epoch: identity.epoch,
        id,
    })?;
    snapshot::write(&directory.snapshots(), state)?;
    // The log begins behind the snapshot, and the next election is of a later term than everything in it.
    directory.log().purge_to(applied)?;
    let vote = store::Vote {
        term: applied.term,
        // No controller has the id 0, so this vote names no candidate.
        voted_for: 0,
        committed: false,
    };
    let mut log = LogStore::open(&directory)?;
    let saved = log.save_vote(&codec::decode_vote(&vote)).await;
    saved.map_err(|source| Error::Write {
        path: path.to_path_buf(),
        source,
    })?;
    directory.close()?;
    Ok(())
}

/// Saves the members from before a recovery in the new data directory, because they may come back.
pub fn save_former(path: &Path, members: &Membership) -> Result<(), Error> {
    let file = SideFile::former(path);
    let saved = file.save(&codec::membership_to_bytes(members));
    saved.map_err(|source| Error::Write {
        path: file.path().to_path_buf(),
        source,
    })
}

/// The members from before the last recovery of the data directory at `path`; empty if there was none, or if the file
/// cannot be read.
pub fn former(path: &Path) -> Vec<Member> {
    let bytes = SideFile::former(path).load().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the members from before the recovery; this controller will not notice if they come back");
        None
    });
    let membership = bytes.and_then(|bytes| codec::membership_from_bytes(&bytes).ok());
    membership.iter().flat_map(Membership::members).cloned().collect()
}

/// Those of `members` that respond with their own id, and with the cluster and the epoch of `state`.
pub async fn answering(dialer: &Arc<dyn Dial>, state: &ClusterState, members: &[Member]) -> Vec<ControllerId> {
    let cluster = state.identity.map(|identity| (identity.cluster, identity.epoch));
    let asked = members.iter().map(async |member| {
        let record = discovery::identify_any(dialer, member.id, &member.peer).await.ok()?;
        (record.id == Some(member.id) && record.cluster == cluster).then_some(member.id)
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Asks whichever controller listens at a peer address for its id and its cluster.
pub async fn identify(dialer: &Arc<dyn Dial>, peer: &Endpoint) -> Result<PeerRecord, PeerError> {
    discovery::identify(dialer, None, peer).await
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Self {
        Self::Snapshot(error.into())
    }
}

/// A copy of a running controller's state in a temporary file, which is deleted when this is dropped.
#[derive(Debug, Clone)]
pub struct Copy(SnapshotFile);

impl Copy {
    pub fn length_bytes(&self) -> u64 {
        self.0.length_bytes()
    }

    /// Reads up to one chunk from an offset.
    pub async fn read(&self, offset: u64) -> Result<Bytes, SnapshotError> {
        let file = self.0.clone();
        let read = tokio::task::spawn_blocking(move || file.read_chunk(offset)).await;
        read.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    }
}

impl Node {
    /// Copies the applied state to a temporary file, for a backup. If the log's files are lost, the file is in memory.
    pub async fn copy_of_state(&self, kinds: pilothouse_proto::store::Primaries) -> Result<Copy, snapshot::Error> {
        let files = self.inner.directory.snapshots();
        let state = self.state_to_save();
        let is_lost = self.lost_file().is_some();
        let copied = tokio::task::spawn_blocking(move || {
            if is_lost {
                snapshot::back_up(SnapshotWriter::in_memory, &state, kinds)
            } else {
                snapshot::back_up(|position| files.create(position), &state, kinds)
            }
        })
        .await;
        copied
            .unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
            .map(Copy)
    }

    /// Takes the applied state, and waits until this controller's own disk has its entries. So not even a loss of power
    /// leaves a backup that is newer than the log beside it. The caller sets the deadline.
    pub async fn backup(&self, kinds: store::Primaries) -> Result<Backup, LogError> {
        let state = self.state_to_save();
        if self.lost_file().is_none() {
            self.inner.directory.flusher().sync().await?;
        }
        Ok(Backup { state, kinds })
    }

    fn state_to_save(&self) -> ClusterState {
        let mut state = self.read(ClusterState::clone);
        // These hold the secrets that decrypt the keys in invitation files, and a restore drops them anyway.
        state.invitations.clear();
        state
    }
}
