//! Writes a snapshot of the applied state.
//!
//! openraft treats every error of a builder as a storage failure and stops. A full disk is no such failure: the log has
//! its own reserve of disk space and continues without a snapshot. The builder therefore waits and retries until there
//! is space, unless openraft needs the snapshot at once.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftSnapshotBuilder;
use openraft::alias::SnapshotOf;
use tokio::sync::watch;

use super::{AppliedState, StateMachine, report_fatal, run_blocking};
use crate::log::pace;
use crate::log::store::Durable;
use crate::state::snapshot;
use crate::state::snapshot::Meta;
use crate::types::TypeConfig;
use pilothouse_domain::state::ClusterState;
use pilothouse_storage::{IoMode, OnFatal, SnapshotFile, SnapshotFiles};

#[derive(Debug)]
pub struct SnapshotBuilder {
    /// The state when openraft requested the snapshot. The first attempt takes it.
    state: Option<ClusterState>,
    applied: Arc<AppliedState>,
    snapshots: SnapshotFiles,
    /// This channel closes together with the log, which ends the retries.
    durable: watch::Receiver<Durable>,
    disk_full_retry_interval: Duration,
    io_mode: IoMode,
    on_fatal: OnFatal,
    /// Whether a lack of disk space or file descriptors leads to a retry. Otherwise it is an error.
    waits_for_space: bool,
}

impl SnapshotBuilder {
    pub(super) fn new(machine: &StateMachine, waits_for_space: bool) -> Self {
        Self {
            // The state is copied here, between two entries. A later reader of the state would block the next entry,
            // and with it all other readers.
            state: Some(machine.applied.copy()),
            applied: machine.applied.clone(),
            snapshots: machine.snapshots.clone(),
            durable: machine.durable.clone(),
            disk_full_retry_interval: machine.disk_full_retry_interval,
            io_mode: machine.io_mode,
            on_fatal: machine.on_fatal.clone(),
            waits_for_space,
        }
    }

    /// Tries once to write the snapshot. The outer error means that the blocking thread has failed.
    async fn attempt(&mut self) -> Result<Result<(Meta, SnapshotFile), snapshot::Error>, io::Error> {
        // A retry uses the current state, so that no copy is kept in memory while it waits.
        let state = self.state.take().unwrap_or_else(|| self.applied.copy());
        let snapshots = self.snapshots.clone();
        let writes = self.applied.position();
        let build = move || {
            // `pause` sleeps between the steps while entries are being applied, so that the snapshot does not slow
            // writes down.
            let mut pause = pace::pause_while_busy(writes, pace::SNAPSHOT_PACED_MAX);
            let file = snapshot::write_in_steps(&snapshots, &state, &mut pause)?;
            let meta = snapshot::meta_of(&state).map_err(|source| snapshot::Error::Content {
                path: file.path().to_path_buf(),
                source,
            })?;
            Ok((meta, file))
        };
        run_blocking(self.io_mode, build).await
    }

    /// Waits for the next attempt. Fails if the log is closed meanwhile, because another process may then own the
    /// directory.
    async fn wait_for_retry(&mut self) -> Result<(), io::Error> {
        let closed = async { while self.durable.changed().await.is_ok() {} };
        match tokio::time::timeout(self.disk_full_retry_interval, closed).await {
            Ok(()) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")),
            Err(_) => Ok(()),
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let (meta, file) = loop {
            match self.attempt().await? {
                Ok(built) => break built,
                Err(full) if full.is_transient() => {
                    self.applied.skipped_snapshots.fetch_add(1, Ordering::Relaxed);
                    let retry_after_s = self.disk_full_retry_interval.as_secs();
                    tracing::error!(error = %full, retry_after_s, "cannot write a snapshot, so the log keeps growing");
                    if !self.waits_for_space {
                        return Err(full.into());
                    }
                    self.wait_for_retry().await?;
                }
                Err(error) => return Err(report_fatal(&self.on_fatal, error)),
            }
        };
        self.applied.keep_snapshot(meta.clone(), file.clone());
        Ok(SnapshotOf::<TypeConfig, _> { meta, snapshot: file })
    }
}
