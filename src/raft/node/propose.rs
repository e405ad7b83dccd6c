//! Proposals and linearizable reads, which only the leader can serve.

use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openraft::LinearizerOption;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};

use super::inner::RaftHandle;
use super::{Node, STOPPED};
use crate::codec;
use crate::errors::ProposeError;
use crate::types::TypeConfig;
use crate::types::encoded_command::EncodedCommand;
use pilothouse_domain::command::{Change, Command, Outcome};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::state::LogPosition;
use pilothouse_storage::log::ENTRY_BYTES_MAX;

/// Longest time to wait for the outcome of a proposal.
pub const PROPOSE_MS_MAX: u64 = 5_000;
/// How often a new leader checks whether a majority has responded.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Node {
    /// Proposes a change, and waits until this controller has applied it.
    pub fn propose(&self, change: Change) -> BoxFuture<'_, Result<(LogPosition, Outcome), ProposeError>> {
        Box::pin(self.propose_in_time(change))
    }

    async fn propose_in_time(&self, change: Change) -> Result<(LogPosition, Outcome), ProposeError> {
        let raft = self.running().map_err(|reason| ProposeError::NotRunning { reason })?;
        let command = EncodedCommand::from(Command {
            time_ms: self.clock_ms(),
            change,
        });
        let bytes = codec::entry_bytes_max(&command);
        if bytes > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                limit: ENTRY_BYTES_MAX,
            });
        }
        let deadline = Duration::from_millis(PROPOSE_MS_MAX);
        let began = Instant::now();
        let written = tokio::time::timeout(deadline, self.write(&raft, command)).await;
        self.inner.proposal_latency.record(began.elapsed());
        written.unwrap_or(Err(ProposeError::Deadline { deadline }))
    }

    /// Writes a command. A new leader cannot write before a quorum has confirmed its leadership: openraft then rejects
    /// the write without appending it, so it is retried until the first responses had time to arrive.
    async fn write(
        &self,
        raft: &RaftHandle,
        mut command: EncodedCommand,
    ) -> Result<(LogPosition, Outcome), ProposeError> {
        let quorum_deadline = Instant::now() + Duration::from_millis(self.settings().election_max_ms);
        loop {
            self.reject_if_deposed_during_sync()?;
            // A leader that has not heard from a majority lately refuses the write at once. openraft would accept
            // writes for longer, and the outcome of each of them would be unknown.
            if self.status().leads() && !self.is_new_leader() && self.live_leader().is_none() {
                return Err(ProposeError::NoQuorum);
            }
            // `is_new_leader` is read before the write too, because the first responses may arrive right after openraft
            // has rejected the write.
            let was_new = self.is_new_leader();
            match raft.client_write(command.clone()).await {
                Ok(written) => return Ok((codec::position(&written.log_id), written.data)),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                    let error = forward_error(&forward);
                    let awaits_quorum = error == ProposeError::NoQuorum && (was_new || self.is_new_leader());
                    if !awaits_quorum || Instant::now() >= quorum_deadline {
                        return Err(error);
                    }
                    tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
                    // The first responses also report the members' clocks, which can change the time.
                    command = Command {
                        time_ms: self.clock_ms(),
                        change: command.change.clone(),
                    }
                    .into();
                }
                Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(forward))) => {
                    return Err(ProposeError::Unknown {
                        leader: leader(&forward),
                    });
                }
                // The remaining errors belong to membership changes.
                Err(RaftError::APIError(_)) => return Err(ProposeError::Unknown { leader: None }),
                Err(RaftError::Fatal(_)) => return Err(ProposeError::NotRunning { reason: STOPPED }),
            }
        }
    }

    /// Whether this controller leads, but no majority has responded to it yet.
    fn is_new_leader(&self) -> bool {
        self.status().leads_without_answers()
    }

    /// Rejects a request early if an fsync is in progress, and this controller knows another leader or is transferring
    /// its leadership. openraft would reject the request too, but only after it has saved its vote for the successor.
    /// `Ok` does not prove that this controller leads.
    fn reject_if_deposed_during_sync(&self) -> Result<(), ProposeError> {
        let status = self.status();
        let other_leader = status.leader.filter(|leader| Some(*leader) != status.id);
        let has_given_up = other_leader.is_some() || self.resigned(status.term).is_some();
        if has_given_up && self.sync_times().in_progress.is_some() {
            return Err(ProposeError::NotLeader { leader: other_leader });
        }
        Ok(())
    }

    /// Confirms that this controller leads, and waits until it has applied everything that was committed when this was
    /// called. A read afterwards is not stale.
    pub fn read_barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<(), ProposeError>> {
        let barrier = async move {
            let raft = self.running().map_err(|reason| ProposeError::NotRunning { reason })?;
            self.reject_if_deposed_during_sync()?;
            // With a maximum age of zero, earlier responses of a majority do not count. With `true`, openraft sends
            // heartbeats at once to get new responses.
            let option = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(deadline);
            let position = match raft.get_read_linearizer(option).await {
                Ok(position) => position,
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    return Err(forward_error(&forward));
                }
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                    return Err(ProposeError::NoQuorum);
                }
                Err(RaftError::Fatal(_)) => return Err(ProposeError::NotRunning { reason: STOPPED }),
            };
            match position.await_ready(&raft).await {
                Ok(_) => Ok(()),
                Err(_) => Err(ProposeError::NotRunning { reason: STOPPED }),
            }
        };
        Box::pin(async move {
            let confirmed = tokio::time::timeout(deadline, barrier).await;
            confirmed.unwrap_or(Err(ProposeError::Deadline { deadline }))
        })
    }
}

fn leader(forward: &ForwardToLeader<TypeConfig>) -> Option<ControllerId> {
    forward.leader_id.and_then(ControllerId::new)
}

fn forward_error(forward: &ForwardToLeader<TypeConfig>) -> ProposeError {
    match forward.reason {
        ForwardReason::LeaseExpired => ProposeError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => ProposeError::NotLeader {
            leader: leader(forward),
        },
    }
}
