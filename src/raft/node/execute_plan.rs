//! Executes the steps of a membership plan. [`pilothouse_domain::membership_change::plan`] decides what is allowed. A
//! step that writes to the log becomes one openraft change, which fails if the membership has changed since the plan
//! was made. The other steps transfer the leadership, or wait for a member.
//!
//! A change of the voters has two entries: a joint entry with the old and the new voters, and then the final entry. In
//! this file, the lease is the time after a majority's last answer during which openraft accepts writes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError};
use openraft::raft::ChangeMembershipRequest;
use openraft::{ChangeMembers, Precondition};
use tokio::time::Instant;

use super::inner::RaftHandle;
use super::{Node, STOPPED};
use crate::codec::{log_id_at, position, records};
use crate::errors::{ChangeError, PeerError};
use crate::network::discovery;
use crate::types::{LogId, NodeRecord, TypeConfig};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, Incarnation};
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::Step;
use pilothouse_domain::state::LogPosition;

/// Longest time for one membership change, including both of its entries.
const CHANGE_MS_MAX: u64 = 10_000;
/// How long a leader waits for its lease before each entry. A busy machine loses it for a moment without an election,
/// which would leave a plan half done.
const LEASE_WAIT_MS_MAX: u64 = 4_000;
/// How often the change is tried during that wait.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait until a member has applied an entry.
const APPLIED_MS_MAX: u64 = 5_000;
/// How often the member is asked during that wait.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this many failed requests in a row, the member is not waited for.
const FAILED_REQUESTS_MAX: u32 = 3;

/// How long to wait until a member responds at a new address. Covers a restart.
const CONFIRM_MS_MAX: u64 = 5_000;
/// How often the address is tried during that wait.
const CONFIRM_RETRY_INTERVAL: Duration = Duration::from_millis(200);

type MemberChanges = ChangeMembers<u64, NodeRecord>;

impl Node {
    /// Executes one step of a membership plan. `last` is the position of the last membership entry; a step that writes
    /// fails if there is a newer one. Returns the position afterwards: the precondition of the next step.
    pub fn execute_step<'a>(
        &'a self,
        step: &'a Step,
        last: LogPosition,
    ) -> BoxFuture<'a, Result<LogPosition, ChangeError>> {
        Box::pin(self.execute(step, last))
    }

    async fn execute(&self, step: &Step, last: LogPosition) -> Result<LogPosition, ChangeError> {
        // openraft's record of a member includes that member's services, which are taken from the applied membership.
        // The steps of one plan do not change the services between them. So if those services are outdated, `last` is
        // outdated too, and the change fails.
        let current = self
            .read(|state| state.membership.clone())
            .map(|applied| applied.membership);
        let current = current.unwrap_or_default();
        match step {
            Step::HandOver { to } => self.transfer_leadership(*to).await.map(|()| last),
            Step::AddLearner(member) => {
                enlist(self, member).await?;
                change_members(self, MemberChanges::AddNodes(records([member], &current)), last).await
            }
            Step::SetVoters(voters) => {
                let voters: BTreeSet<u64> = voters.iter().map(|id| id.get()).collect();
                change_members(self, MemberChanges::ReplaceAllVoters(voters), last).await
            }
            Step::AwaitApplied(id) => {
                await_applied(self, *id, last).await;
                Ok(last)
            }
            Step::ReplaceMember(member) => {
                change_members(self, MemberChanges::SetNodes(records([member], &current)), last).await
            }
            Step::SwapAddresses(pair) => {
                change_members(self, MemberChanges::SetNodes(records(pair.iter(), &current)), last).await
            }
            Step::ConfirmAddresses {
                id,
                incarnation,
                peer,
                services,
            } => confirm_addresses(self, *id, *incarnation, peer, services)
                .await
                .map(|()| last),
            Step::RemoveLearner(id) => change_members(self, MemberChanges::RemoveNodes([id.get()].into()), last).await,
            Step::SetServices(services) => {
                let next = current.with_services(services.clone());
                change_members(self, MemberChanges::SetNodes(records(next.members(), &next)), last).await
            }
            Step::NotifyRemoved(_) => Err(ChangeError::NotHere),
        }
    }
}

/// Makes one change of the membership. It runs to its end in a separate task, so that a cancelled caller does not leave
/// it half done.
async fn change_members(node: &Node, members: MemberChanges, last: LogPosition) -> Result<LogPosition, ChangeError> {
    let raft = node.running().map_err(|reason| ChangeError::NotRunning { reason })?;
    // While this guard is held, a transfer of leadership waits for the change, for a limited time.
    let _changing = node.inner.changing.read().await;
    let task = node.runtime().spawn(write_change(raft, members, log_id_at(last)));
    let deadline = Duration::from_millis(CHANGE_MS_MAX);
    match tokio::time::timeout(deadline, task).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(ChangeError::NotRunning { reason: STOPPED }),
        Err(_) => Err(ChangeError::Deadline { deadline }),
    }
}

/// Writes the entries of a change, if the newest membership is still that of entry `last`.
async fn write_change(raft: RaftHandle, members: MemberChanges, last: LogId) -> Result<LogPosition, ChangeError> {
    let error = match write_with_lease(&raft, &members, last).await {
        Ok(position) => return Ok(position),
        Err(error) => error,
    };
    let Some(joint) = own_joint_entry(&raft, &members, last).await else {
        return Err(error);
    };
    // If the joint entry took longer than the lease to commit, openraft has rejected the second entry. An empty change
    // writes that entry.
    let finished = match error {
        ChangeError::NoQuorum => write_with_lease(&raft, &MemberChanges::AddVoterIds([].into()), joint).await,
        error => Err(error),
    };
    finished.map_err(|error| match error {
        ChangeError::NotLeader { leader } => ChangeError::Unknown { leader },
        error => error,
    })
}

/// Repeats a change while the leader has no lease and has written nothing of it.
async fn write_with_lease(raft: &RaftHandle, members: &MemberChanges, last: LogId) -> Result<LogPosition, ChangeError> {
    let deadline = Instant::now() + Duration::from_millis(LEASE_WAIT_MS_MAX);
    loop {
        let guard = Precondition::LastMembershipLogId {
            last_membership_log_id: Some(last),
        };
        // With `true`, the members that cease to be voters stay as learners.
        let request = ChangeMembershipRequest::<TypeConfig>::new(members.clone(), true).with_preconditions([guard]);
        match raft.change_membership_with_payload(request).await.map_err(change_error) {
            Ok(outcome) => return Ok(position(outcome.uniform.log_id())),
            Err(ChangeError::NoQuorum)
                if Instant::now() < deadline && own_joint_entry(raft, members, last).await.is_none() =>
            {
                tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the newest membership entry, if it follows `last` and is the joint entry on the way to these voters.
async fn own_joint_entry(raft: &RaftHandle, members: &MemberChanges, last: LogId) -> Option<LogId> {
    let MemberChanges::ReplaceAllVoters(voters) = members else {
        return None;
    };
    // The metrics may not show the entry yet.
    let newest = raft.with_raft_state(|state| state.membership_state.effective().clone());
    let newest = newest.await.ok()?;
    let is_own = matches!(newest.get_joint_config().as_slice(), [_, next] if next == voters);
    newest.log_id().filter(|entry| is_own && *entry != last)
}

fn change_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
            ForwardReason::LeaseExpired => ChangeError::NoQuorum,
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => ChangeError::NotLeader {
                leader: forward.leader_id.and_then(ControllerId::new),
            },
        },
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(forward)) => ChangeError::Unknown {
            leader: forward.leader_id.and_then(ControllerId::new),
        },
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::Stale,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            ChangeError::InProgress
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(other)) => ChangeError::Refused {
            reason: other.to_string(),
        },
        RaftError::Fatal(_) => ChangeError::NotRunning { reason: STOPPED },
    }
}

/// Assigns the new controller its id before the membership names it. Accepts a controller that an earlier attempt
/// enlisted.
async fn enlist(node: &Node, member: &Member) -> Result<(), PeerError> {
    let record = discovery::identify_any(node.dialer(), member.id, &member.peer).await?;
    let at = member.peer.first().map_or_else(String::new, ToString::to_string);
    if record.incarnation != member.incarnation {
        let reason = "its data directory was replaced since the change was planned: try again".to_owned();
        return Err(PeerError::Refused { at, reason });
    }
    match record.cluster {
        None => node.enlist(member).await,
        Some(theirs) if node.me().cluster == Some(theirs) && record.id == Some(member.id) => Ok(()),
        Some((cluster, _)) => {
            let reason = format!(
                "it already belongs to cluster {cluster}{}: wipe its data directory, and start it with `join = true`",
                record.id.map_or_else(String::new, |id| format!(" as controller {id}"))
            );
            Err(PeerError::Refused { at, reason })
        }
    }
}

/// Waits until a member has applied an entry. If the member takes too long or does not respond, this logs a warning and
/// returns, so that the plan goes on.
async fn await_applied(node: &Node, id: ControllerId, entry: LogPosition) {
    let Some(member) = node.inner.applied.member(id) else {
        return;
    };
    let deadline = Instant::now() + Duration::from_millis(APPLIED_MS_MAX);
    let mut failed = 0;
    while Instant::now() < deadline && failed < FAILED_REQUESTS_MAX {
        let is_this_controller = node.me().id == Some(id);
        let response = if is_this_controller {
            Ok(node.record())
        } else {
            discovery::identify_any(node.dialer(), id, &member.peer).await
        };
        match response {
            Ok(record) if record.applied >= Some(entry.index) => return,
            Ok(_) => failed = 0,
            Err(_) => failed += 1,
        }
        tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
    }
    tracing::warn!(
        controller = id.get(),
        index = entry.index,
        "a controller has not applied the change yet"
    );
}

/// Waits until the member responds at each of its peer addresses, and accepts a connection at each address in
/// `router_and_admin`. Each address is tried at least once.
async fn confirm_addresses(
    node: &Node,
    id: ControllerId,
    incarnation: Incarnation,
    peer: &[Endpoint],
    router_and_admin: &[Endpoint],
) -> Result<(), ChangeError> {
    let deadline = Instant::now() + Duration::from_millis(CONFIRM_MS_MAX);
    for at in peer {
        while let Err(reason) = check_responder(node, at, id, incarnation).await {
            wait_for_retry(deadline, id, at, reason).await?;
        }
    }
    for at in router_and_admin {
        while let Err(error) = node.dial(at, id).await {
            wait_for_retry(deadline, id, at, error.to_string()).await?;
        }
    }
    Ok(())
}

/// Waits until the next attempt to confirm an address. Fails with `reason` once the deadline has passed.
async fn wait_for_retry(deadline: Instant, id: ControllerId, at: &Endpoint, reason: String) -> Result<(), ChangeError> {
    if Instant::now() >= deadline {
        return Err(ChangeError::Unconfirmed {
            id,
            at: at.clone(),
            reason,
        });
    }
    tokio::time::sleep(CONFIRM_RETRY_INTERVAL).await;
    Ok(())
}

/// Checks that this very controller responds at `at`, with the same incarnation (the random id of its data directory).
/// The error says which controller responds instead, or why none does.
async fn check_responder(node: &Node, at: &Endpoint, id: ControllerId, incarnation: Incarnation) -> Result<(), String> {
    let record = discovery::identify(node.dialer(), Some(id), at)
        .await
        .map_err(|error| error.to_string())?;
    if record.id == Some(id) && record.incarnation == incarnation && record.cluster == node.me().cluster {
        return Ok(());
    }
    let other = record.id.map_or_else(
        || "a blank controller".to_owned(),
        |other| format!("controller {other}"),
    );
    Err(format!("{} ({other}) responds there", record.name))
}
