//! Finds the leader, waits for it, and forwards requests to it. On the leader itself, it confirms the leadership and
//! writes operators' decisions.
//!
//! Every controller has a `Leader`, whether it leads or not. `hops` is the number of times that a request has been
//! forwarded so far.
//!
//! Terms: lease in `raft/settings.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::serving::{Serving, Stage};
use crate::transport::peers;
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Refusal;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::state::LogPosition;
use pilothouse_raft::{Node, ProposeError, Status};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::errors::{AdminError, ForwardedError};
use pilothouse_rpc::status::{NO_LEADER, message_and_hint};
use pilothouse_tls::Security;

/// Most times that a request is forwarded: once to the leader, once more if leadership moved meanwhile, and once after
/// a handover.
const HOPS_MAX: u32 = 3;
/// Longest wait for the confirmation that this controller leads and has applied everything.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(4);
/// Longest wait for a leader that can write, before a change is rejected. A handover whose successor dies takes
/// less, and without a majority waiting does not help.
pub(crate) const LEADER_WITHIN: Duration = Duration::from_secs(5);
/// A controller that receives a forwarded request but does not lead waits this long to become the leader, before it
/// forwards the request further. A handover takes a fraction of this time.
const LEADS_WITHIN: Duration = Duration::from_millis(500);
/// A new leader waits this long for the first response of every member before it treats one as down.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// A member counts as down if the leader has not heard from it for this long.
pub(crate) const LIVE_WITHIN: Duration = Duration::from_secs(2);

/// The operator who requested a change, and the path of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    /// Number of times that the request was forwarded.
    pub(crate) hops: u32,
    /// The principal of the operator's certificate, or `uid N` on the local socket.
    pub(crate) operator: String,
    /// The controller that received the request from the operator; `None` if it is this one.
    pub(crate) through: Option<ControllerId>,
    /// The verified caller of the last hop. If that is a controller, the other fields are only what it claims.
    pub(crate) caller: String,
}

impl Origin {
    /// The origin of a request that was not forwarded.
    pub(crate) fn here(operator: impl Into<String>) -> Self {
        let operator = operator.into();
        Self {
            hops: 0,
            caller: operator.clone(),
            operator,
            through: None,
        }
    }
}

/// Where the leader is.
pub(crate) enum Location {
    Here,
    At(ControllerId),
    Unknown,
}

/// Where an operator's request is served.
pub(crate) enum ServedBy {
    Itself,
    /// Another controller, with a client for its admin port. That is the leader, except in the result of `place_at`.
    Other(ControllerId, Box<AdminClient>),
}

/// The client of the member that was asked last, which is usually the leader. Keeping it keeps its connection open.
struct KeptClient {
    member: ControllerId,
    endpoints: Vec<Endpoint>,
    client: AdminClient,
}

/// Finds the leader, and passes requests on to it. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Leader {
    node: Node,
    serving: Serving,
    security: Security,
    client: Arc<Mutex<Option<KeptClient>>>,
}

impl Leader {
    pub(crate) fn new(serving: Serving, security: Security) -> Self {
        Self {
            node: serving.node().clone(),
            serving,
            security,
            client: Arc::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Whether this controller has caught up with a leader since its start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.serving.stage() >= Stage::CaughtUp
    }

    pub(crate) fn locate(&self) -> Location {
        let status = self.node.status();
        match status.leader {
            _ if status.leads() => Location::Here,
            // The vote of a leader that has stepped down still names it.
            Some(leader) if status.id != Some(leader) => Location::At(leader),
            _ => Location::Unknown,
        }
    }

    /// Repeats an attempt until a leader has decided, and returns `None` if that takes longer than `within`. An attempt
    /// returns `None` if it got no decision, in which case it may still have taken effect.
    pub(crate) async fn decide<T, F: Future<Output = Option<T>>>(
        &self,
        within: Duration,
        attempt: impl Fn() -> F,
    ) -> Option<T> {
        let deadline = Instant::now() + within;
        let mut round = 0;
        loop {
            let asked = self.node.status().leader;
            if let Some(decided) = timeout_at(deadline, attempt()).await.ok()? {
                return Some(decided);
            }
            let pause = delay(Backoff::PEER, round, self.node.random());
            let has_moved = timeout_at(deadline.min(Instant::now() + pause), self.moved_from(asked)).await;
            if Instant::now() >= deadline {
                return None;
            }
            // The failures of one leader say nothing about the next.
            round = if has_moved.is_ok() { 0 } else { round + 1 };
        }
    }

    /// Waits until a leader other than `known` is known.
    pub(crate) async fn moved_from(&self, known: Option<ControllerId>) {
        self.node
            .await_status(|raft| raft.leader.is_some() && raft.leader != known)
            .await;
    }

    /// Waits for the leader of a term after `term`. Returns `None` if none is known by the deadline.
    pub(crate) async fn elected_after(&self, term: u64, deadline: Instant) -> Option<ControllerId> {
        let elected = self.node.await_status(|raft| raft.term > term && has_leader(raft));
        timeout_at(deadline, elected).await.ok()?.leader
    }

    /// Confirms that this controller leads, so that later reads show everything that the cluster has agreed on.
    pub(crate) async fn confirm(&self) -> Result<(), AdminError> {
        // A read that timed out has changed nothing.
        let repeatable = |error| match error {
            ProposeError::Deadline { .. } => ProposeError::NoQuorum,
            error => error,
        };
        self.with_lease(|| Box::pin(self.node.read_barrier(CONFIRMED_WITHIN).map_err(repeatable)))
            .await
    }

    /// Writes an operator's decision, and waits until it is applied.
    pub(crate) async fn propose(&self, change: Change) -> Result<(LogPosition, Outcome), AdminError> {
        self.with_lease(|| self.node.propose(change.clone())).await
    }

    /// Repeats an attempt while this leader has no lease, which a slow disk or a busy machine causes for a moment. Such
    /// an attempt has written nothing.
    pub(crate) async fn with_lease<'a, T>(
        &self,
        attempt: impl Fn() -> BoxFuture<'a, Result<T, ProposeError>>,
    ) -> Result<T, AdminError> {
        let deadline = Instant::now() + LEADER_WITHIN;
        loop {
            match attempt().await {
                Err(ProposeError::NoQuorum) if Instant::now() < deadline => {}
                Err(ProposeError::NotRunning { .. }) if self.node.lost_file().is_some() => {
                    return Err(AdminError::StepFailed {
                        step: "the request".into(),
                        reason:
                            "the leader has just lost its data, so it is unknown whether the change will take effect"
                                .into(),
                    });
                }
                outcome => return outcome.map_err(unproposed),
            }
            // The pause does not grow: the attempt is local, and the lease may be short again.
            tokio::time::sleep(delay(Backoff::PEER, 0, self.node.random())).await;
        }
    }

    /// Waits until this controller has applied everything that the leader had applied when asked, and returns that
    /// index. If that leader is lost, it asks the next one.
    pub(crate) async fn catch_up(&self, within: Duration) -> Result<u64, AdminError> {
        let deadline = Instant::now() + within;
        let next_leader_by = deadline.min(Instant::now() + LEADER_WITHIN);
        loop {
            let term = self.node.status().term;
            match timeout_at(deadline, self.catch_up_now(within)).await {
                Ok(Err(_)) if self.elected_after(term, next_leader_by).await.is_some() => {}
                outcome => return outcome.unwrap_or(Err(AdminError::NoLeader)),
            }
        }
    }

    async fn catch_up_now(&self, within: Duration) -> Result<u64, AdminError> {
        let leader = match self.locate() {
            Location::Here => {
                self.confirm().await?;
                return Ok(self.node.read(|state| state.applied.map_or(0, |applied| applied.index)));
            }
            Location::At(leader) => leader,
            Location::Unknown => return Err(self.no_leader()),
        };
        let applied = peers::applied_by_leader(&self.node, leader, within).await;
        let target = applied.map_err(|why| AdminError::LeaderUnreachable {
            leader,
            reason: why.message().to_owned(),
        })?;
        self.node
            .await_status(|status| status.applied.is_some_and(|applied| applied.index >= target))
            .await;
        Ok(target)
    }

    /// The error for a missing leader. A controller that has lost its files gets its own error, because the usual
    /// advice to start controllers could destroy the last copy of the state.
    fn no_leader(&self) -> AdminError {
        match self.node.me().id {
            Some(controller) if self.node.lost_file().is_some() && !self.node.have_files_returned() => {
                AdminError::StorageLost { controller }
            }
            _ => AdminError::NoLeader,
        }
    }

    /// Decides where a read is served. Unlike `server_of`, it does not wait for an election.
    pub(crate) fn place(&self, hops: u32) -> Result<ServedBy, AdminError> {
        if self.node.me().cluster.is_none() || self.serving.is_removed() {
            return Err(AdminError::NotMember);
        }
        match self.locate() {
            Location::Here => Ok(ServedBy::Itself),
            Location::Unknown => Err(self.no_leader()),
            Location::At(_) if hops >= HOPS_MAX => Err(AdminError::TooManyHops { hops }),
            Location::At(leader) => Ok(ServedBy::Other(leader, Box::new(self.client_of(leader, hops)?))),
        }
    }

    /// Decides where a change is served. A forwarded change names its operator, whom the leader records. During an
    /// election, this waits for the outcome until the deadline.
    pub(crate) async fn server_of(&self, origin: &Origin, deadline: Instant) -> Result<ServedBy, AdminError> {
        // A controller that is no member fails before the waits below. Other errors may end with the election.
        if let Err(AdminError::NotMember) = self.place(origin.hops) {
            return Err(AdminError::NotMember);
        }
        if origin.hops > 0 {
            // The forwarding controller considers this one the leader, and may have learned that first.
            let leader_at_arrival = self.node.status().leader;
            let moved = self
                .node
                .await_status(|raft| raft.leads() || (raft.leader.is_some() && raft.leader != leader_at_arrival));
            let _ = timeout(LEADS_WITHIN, moved).await;
        }
        // If there is still no leader after that, `place` returns the error.
        let _ = timeout_at(deadline, self.node.await_status(has_leader)).await;
        match self.place(origin.hops)? {
            // The client from `place` is replaced by one whose requests name the operator.
            ServedBy::Other(leader, _) => Ok(ServedBy::Other(leader, Box::new(self.client_for(leader, origin)?))),
            ServedBy::Itself => Ok(ServedBy::Itself),
        }
    }

    /// Decides where a request for a particular controller is served. The id 0 means this controller.
    pub(crate) fn place_at(&self, controller: u64, origin: &Origin) -> Result<ServedBy, AdminError> {
        let Some(id) = ControllerId::new(controller).filter(|id| Some(*id) != self.node.me().id) else {
            return Ok(ServedBy::Itself);
        };
        if origin.hops > 0 {
            let reason = "its admin address leads to another controller".to_owned();
            return Err(AdminError::NotAsked {
                whom: format!("controller {id}"),
                reason,
            });
        }
        // This request gets a client of its own, so that the connection to the leader stays open.
        let separate = Self {
            client: Arc::default(),
            ..self.clone()
        };
        let client = separate
            .client_for(id, origin)
            .map_err(|_| Refusal::NotAMember { id })?;
        Ok(ServedBy::Other(id, Box::new(client)))
    }

    /// A client for the admin port of a member.
    fn client_of(&self, member: ControllerId, hops: u32) -> Result<AdminClient, AdminError> {
        let endpoints = self.node.read(|state| {
            let applied = state.membership.as_ref()?;
            applied.membership.member(member).map(|member| member.admin.clone())
        });
        let Some(endpoints) = endpoints else {
            // A newcomer knows its leader before it knows the membership. The command then asks another controller.
            if !self.is_in_applied_membership() {
                return Err(AdminError::NotMember);
            }
            return Err(AdminError::LeaderUnreachable {
                leader: member,
                reason: "its address is unknown".into(),
            });
        };
        let mut kept = self.client.lock();
        if let Some(kept) = &*kept
            && kept.member == member
            && kept.endpoints == endpoints
        {
            return Ok(kept.client.clone().after_hops(hops + 1));
        }
        let client = AdminClient::forwarding(&endpoints, self.security.clone()).of(member);
        *kept = Some(KeptClient {
            member,
            endpoints,
            client: client.clone(),
        });
        Ok(client.after_hops(hops + 1))
    }

    fn is_in_applied_membership(&self) -> bool {
        let Some(own_id) = self.node.me().id else {
            return false;
        };
        self.node.read(|state| {
            let applied = state.membership.as_ref();
            applied.is_some_and(|applied| applied.membership.member(own_id).is_some())
        })
    }

    /// A client for the admin port of a member, whose requests name the operator.
    pub(crate) fn client_for(&self, member: ControllerId, origin: &Origin) -> Result<AdminClient, AdminError> {
        let through = origin.through.or(self.node.me().id).ok_or(AdminError::NotMember)?;
        Ok(self
            .client_of(member, origin.hops)?
            .on_behalf_of(&origin.operator, through))
    }

    /// Waits for the first response of every member. A new leader has not heard from any of them yet, and would plan a
    /// change as if they were down.
    pub(crate) async fn await_first_answers(&self) {
        let members: Vec<_> = self.node.read(|state| {
            let members = state.membership.iter().flat_map(|applied| applied.membership.members());
            members.map(|member| member.id).collect()
        });
        let all_answered = self
            .node
            .await_status(|raft| members.iter().all(|id| has_answered(raft, *id)));
        // A member that has not responded by then counts as down.
        let _ = timeout(FIRST_ANSWERS_WITHIN, all_answered).await;
    }

    /// The members that are live, caught up and not drained for maintenance. The result has a meaning only if this
    /// controller leads.
    pub(crate) fn present(&self) -> BTreeSet<ControllerId> {
        let caught_up: BTreeSet<_> = self.node.status().caught_up(LIVE_WITHIN).collect();
        self.node.read(|state| &caught_up - &state.drained)
    }
}

/// Whether this leader knows enough about a member to plan a change. A heartbeat only shows that the member is live,
/// and its progress is known from the replication of the log. A plan needs both.
fn has_answered(raft: &Status, member: ControllerId) -> bool {
    if raft.id == Some(member) {
        return true;
    }
    let has_contact = raft
        .members
        .get(&member)
        .is_some_and(|progress| progress.contact.is_some());
    has_contact && raft.lag_entries(member).is_some()
}

/// Whether a leader is known. The vote of a leader that has stepped down still names it, which does not count.
fn has_leader(raft: &Status) -> bool {
    raft.leads() || (raft.leader.is_some() && raft.leader != raft.id)
}

/// Whether a request was refused for lack of a leader, and so has changed nothing. A leader that did not respond may
/// have carried it out.
pub(crate) fn found_no_leader(error: &AdminError) -> bool {
    match error {
        AdminError::NoLeader | AdminError::TooManyHops { .. } => true,
        AdminError::Forwarded(error) => error.reason == NO_LEADER,
        _ => false,
    }
}

/// The error for a proposal that was not written.
fn unproposed(error: ProposeError) -> AdminError {
    match error {
        ProposeError::NotRunning { .. } => AdminError::NotMember,
        ProposeError::TooLarge { .. } => AdminError::Invalid {
            what: "the request",
            reason: error.to_string(),
        },
        ProposeError::NotLeader { .. } | ProposeError::NoQuorum => AdminError::NoLeader,
        ProposeError::Unknown { .. } | ProposeError::Deadline { .. } => AdminError::StepFailed {
            step: "the request".into(),
            reason: error.to_string(),
        },
    }
}

/// Converts the error of a forwarded request. The leader's refusal is passed on with its code, reason, message and
/// hint. Any other failure becomes `LeaderUnreachable`.
pub(crate) fn forwarded(leader: ControllerId, error: ClientError) -> AdminError {
    match error {
        ClientError::Refused {
            reason,
            message,
            hint,
            code,
            ..
        } => {
            let (message, hint) = message_and_hint(&message, hint.as_deref());
            AdminError::Forwarded(ForwardedError {
                code,
                reason,
                message,
                hint,
            })
        }
        other => AdminError::LeaderUnreachable {
            leader,
            reason: other.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_a_response_is_not_repeated() {
        let silent = AdminError::LeaderUnreachable {
            leader: ControllerId::new(1).unwrap(),
            reason: "connection reset".into(),
        };
        assert!(!found_no_leader(&silent));
        assert!(found_no_leader(&unproposed(ProposeError::NotLeader { leader: None })));
        assert!(!found_no_leader(&unproposed(ProposeError::Unknown { leader: None })));
    }
}
