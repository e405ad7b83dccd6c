//! Builds the response to `cluster status`, which shows the cluster as this controller sees it. The admin service calls
//! it on the leader, or on another controller if that gets no response from a leader.
//!
//! The membership and the list come from the applied state. Each member is also asked about itself, and its *answer*
//! has its version, its number of sessions and its conditions. Whether another member is up comes from its responses to
//! Raft's own messages, because a process may answer on a member's port and still not take part. Only the leader sees
//! those responses.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::context::ControllerContext;
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::maintenance::tolerance;
use crate::cluster::view::View;
use crate::transport::peers::count_request;
use pilothouse_balancer_checks::overview::{Answers, Overview};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Membership;
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::{Kind, since_1970};
use pilothouse_proto::admin;
use pilothouse_proto::relay::SessionsResponse;
use pilothouse_proto::router::{Conditions, ReportedEvent};
use pilothouse_raft::{Node, Status};
use pilothouse_rpc::convert::status::{self, MemberHealth, MemberState};
use pilothouse_rpc::convert::{events, services};
use pilothouse_rpc::view::Respondent;

/// Longest wait of a new leader for the first responses of members that are up.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// How many heartbeat intervals the leader waits for a Raft response of a member that gave no answer. After that, the
/// member is shown as down.
const SILENT_HEARTBEATS: u32 = 3;

#[derive(Clone)]
pub(crate) struct ClusterStatus {
    pub(crate) context: ControllerContext,
}

/// What this controller has found out about the members for one response.
struct MemberEvidence<'a> {
    /// When the request arrived.
    began: Instant,
    /// This controller's role in the response, such as confirmed leader or follower, and the leader that it knows.
    view: &'a View,
    raft: &'a Status,
    /// Each member's answer; `None` for a member that gave none.
    answers: &'a Answers,
    /// The members that are rejected because they run on an outdated copy of their data.
    kept_out: &'a BTreeSet<ControllerId>,
}

impl ClusterStatus {
    fn node(&self) -> &Node {
        self.context.serving.node()
    }

    pub(crate) async fn response(&self) -> admin::StatusResponse {
        let began = Instant::now();
        // `count_request` asks each member about itself, without listing its sessions.
        let (answers, view) = tokio::join!(self.context.ask_all(count_request()), View::of(&self.context.serving));
        // The overview joins the services with what the members report about their servers.
        let overview = self.node().read(|state| Overview::of(state, &answers));
        let kept_out = self.kept_out();
        let raft = self
            .await_first_contacts(|id| answers.get(&id).is_some_and(Option::is_some) && !kept_out.contains(&id))
            .await;
        let raft = self.await_silent_members(raft, &answers, began).await;
        // Leadership may have moved during these waits. The former leader must not appear with the new term.
        let moved = view.leader.is_some() && view.leader != raft.leader;
        let view = if moved {
            View::of(&self.context.serving).await
        } else {
            view
        };
        let me = self.node().me();
        let (applied, routers, level) = self
            .node()
            .read(|state| (state.membership.clone(), state.routers.len(), state.level));
        let membership = applied.map(|applied| applied.membership).unwrap_or_default();
        let evidence = MemberEvidence {
            began,
            view: &view,
            raft: &raft,
            answers: &answers,
            kept_out: &kept_out,
        };
        let mut healths = BTreeMap::new();
        for member in membership.members() {
            healths.insert(member.id, self.health_of(member.id, &evidence));
        }
        let now_ms = self.node().clock_ms();
        renew_conditions(&mut healths, me.id, &overview, now_ms);
        let counted = dependable_members(&evidence, &healths);
        let newest = self.context.publisher.newest();
        let recovered_from = self.node().read(pilothouse_domain::recovery::recovered_from);
        admin::StatusResponse {
            cluster_id: me
                .cluster
                .map(|(cluster, _)| cluster.to_bytes().to_vec())
                .unwrap_or_default(),
            epoch: me.cluster.map_or(0, |(_, epoch)| epoch.get()),
            list_index: newest.map_or(0, |newest| newest.held().list.version().index),
            leader: view.leader.map_or(0, ControllerId::get),
            term: raft.term,
            answered_by: me.id.map_or(0, ControllerId::get),
            failure_tolerance: tolerance(self.node(), &membership, &counted),
            feature_level: level.map_or(0, |level| level.get()),
            routers: routers as u64,
            members: members(&membership, healths, self.node()),
            retired_services: Vec::from_iter(membership.services().retired().iter().map(ToString::to_string)),
            voter_sets: status::voter_sets(&membership),
            committed_index: raft.committed.map_or(0, |position| position.index),
            routers_ahead: answers.values().flatten().map(|answer| answer.routers_ahead).sum(),
            services: Vec::from_iter(overview.services.iter().map(|service| service.to_wire(now_ms))),
            definitions: self.node().read(super::definitions::for_viewers),
            unreporting: overview.unreporting,
            next_id: me
                .cluster
                .map_or(0, |_| self.node().read(|state| state.next_id()).get()),
            used_ids: self.node().read(used_ids),
            view: Some(view.wire),
            founding_obstacle: founding_obstacle(self.node()),
            recovered_epoch: recovered_from.map_or(0, |(epoch, _)| epoch.get()),
            recovered_index: recovered_from.map_or(0, |(_, index)| index),
        }
    }

    /// The members that this controller rejects because they run on an outdated copy of their data. A member whose
    /// original process runs beside the copy is not among them.
    fn kept_out(&self) -> BTreeSet<ControllerId> {
        let rejected = self.node().rejected_members().into_iter();
        rejected
            .filter(|member| !member.beside_original)
            .map(|member| member.controller)
            .collect()
    }

    /// Returns the status of Raft. A new leader first waits, for a limited time, until each of the `awaited` members
    /// has responded.
    async fn await_first_contacts(&self, awaited: impl Fn(ControllerId) -> bool) -> Arc<Status> {
        let answered = |raft: &Status| {
            let mut others = raft
                .members
                .iter()
                .filter(|(id, _)| Some(**id) != raft.id && awaited(**id));
            !raft.leads() || others.all(|(_, progress)| progress.contact.is_some() && progress.matched.is_some())
        };
        let _ = timeout(FIRST_ANSWERS_WITHIN, self.node().await_status(answered)).await;
        self.node().status()
    }

    /// Returns the status of Raft, after the members without an answer had a chance to respond to a heartbeat since
    /// `began`. An earlier response says nothing about a process that has ended since.
    async fn await_silent_members(&self, raft: Arc<Status>, answers: &Answers, began: Instant) -> Arc<Status> {
        let settled = |raft: &Status| {
            let contacts = raft
                .members
                .iter()
                .filter(|(id, _)| answers.get(id).is_some_and(Option::is_none))
                .filter_map(|(_, progress)| progress.contact);
            !raft.leads() || contacts.into_iter().all(|at| at >= began || at.elapsed() > LIVE_WITHIN)
        };
        if settled(&raft) {
            return raft;
        }
        let heartbeat = Duration::from_millis(self.node().settings().heartbeat_ms);
        let until = began + (heartbeat * SILENT_HEARTBEATS).min(FIRST_ANSWERS_WITHIN);
        let _ = timeout_at(until, self.node().await_status(settled)).await;
        self.node().status()
    }

    fn health_of(&self, id: ControllerId, evidence: &MemberEvidence<'_>) -> MemberHealth {
        let MemberEvidence {
            began,
            view,
            raft,
            answers,
            kept_out,
        } = *evidence;
        let is_this_controller = self.node().me().id == Some(id);
        let mut health = if is_this_controller {
            self.own_health(raft)
        } else {
            health_of_other(raft, id, answers, began)
        };
        health.drained = self.node().read(|state| state.drained.contains(&id));
        health.transfer = self.node().links().transfers().to(id);
        health.state = match (view.respondent, health.state) {
            _ if kept_out.contains(&id) => MemberState::Down,
            // Members reject a removed controller, whether they are up or not.
            (Respondent::Removed, _) if !is_this_controller => MemberState::Unknown,
            // Without a confirmed leader, this controller may be the one that is cut off.
            (Respondent::WithoutLeader, MemberState::Down) => MemberState::Unreachable,
            (_, state) => state,
        };
        if health.software_version.is_empty() {
            let announced = self
                .node()
                .read(|state| Some(state.announcements.get(&id)?.software_version.clone()));
            health.software_version = announced.unwrap_or_default();
        }
        health
    }

    fn own_health(&self, raft: &Status) -> MemberHealth {
        let applied = raft.applied.map_or(0, |applied| applied.index);
        MemberHealth {
            state: MemberState::Up,
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            applied_index: applied,
            lag_entries: raft.last_log.unwrap_or(0).saturating_sub(applied),
            last_contact: Some(Duration::ZERO),
            sessions: self.context.publisher.session_count() as u64,
            conditions: self.context.serving.conditions(),
            ..MemberHealth::default()
        }
    }
}

/// The members that count towards the failure tolerance. Without a leader there are none, because nothing is written
/// and so no further failure can be tolerated.
fn dependable_members(
    evidence: &MemberEvidence<'_>,
    healths: &BTreeMap<ControllerId, MemberHealth>,
) -> BTreeSet<ControllerId> {
    if evidence.view.respondent != Respondent::Leader {
        return BTreeSet::new();
    }
    let caught_up = evidence.raft.caught_up(LIVE_WITHIN);
    caught_up
        .filter(|id| {
            healths
                .get(id)
                .is_some_and(|health| health.state == MemberState::Up && !health.drained)
        })
        .collect()
}

/// Replaces the members' conditions of services with the judgement of this moment. The reported conditions begin late,
/// and several members may have the same one. A condition that was already reported keeps its time and its number.
fn renew_conditions(
    healths: &mut BTreeMap<ControllerId, MemberHealth>,
    me: Option<ControllerId>,
    overview: &Overview,
    now_ms: u64,
) {
    // The conditions of services are removed from all members, and the current ones are listed under this controller.
    let mut raised = Vec::new();
    for health in healths.values_mut() {
        raised.extend(
            health
                .conditions
                .extract_if(.., |condition| Kind::is_of_a_service(&condition.code)),
        );
    }
    let Some(own) = me.and_then(|me| healths.get_mut(&me)) else {
        return;
    };
    for mut condition in overview.services.iter().flat_map(|service| service.conditions(now_ms)) {
        if let Some(earlier) = raised
            .iter()
            .find(|earlier| earlier.code == condition.code && earlier.subject == condition.subject)
        {
            condition.at_ms = earlier.at_ms;
            condition.number = earlier.number;
        }
        own.conditions.push(condition);
    }
}

fn members(
    membership: &Membership,
    healths: BTreeMap<ControllerId, MemberHealth>,
    node: &Node,
) -> Vec<admin::MemberStatus> {
    let published = membership.services().published();
    let invited = node.read(ClusterState::invited_learners);
    let mut members = Vec::new();
    for (id, health) in healths {
        let Some(member) = membership.member(id) else { continue };
        members.push(admin::MemberStatus {
            services: services::to_wire(&published.of(id)),
            awaits_promotion: invited.contains(&id),
            ..status::member(member, membership.role(id), health)
        });
    }
    members
}

fn health_of_other(raft: &Status, id: ControllerId, answers: &Answers, began: Instant) -> MemberHealth {
    let contact = raft.members.get(&id).and_then(|progress| progress.contact);
    let answer = answers.get(&id).and_then(Option::as_ref);
    let applied_index = answer.map_or(0, |answer| answer.applied_index);
    let behind = raft.last_log.unwrap_or(0).saturating_sub(applied_index);
    // A Raft response from before this request counts only if it is recent and the member has answered too.
    let live = contact.is_some_and(|at| at >= began || (answer.is_some() && at.elapsed() <= LIVE_WITHIN));
    let state = match (raft.leads(), answer) {
        (true, _) if live => MemberState::Up,
        (true, _) => MemberState::Down,
        (false, Some(_)) => MemberState::Unknown,
        (false, None) => MemberState::Unreachable,
    };
    MemberHealth {
        state,
        software_version: answer.map(|answer| answer.software_version.clone()).unwrap_or_default(),
        applied_index,
        // What a member acknowledged before it went down, or before it returned to older data, is not what it has now.
        lag_entries: raft
            .lag_entries(id)
            .filter(|_| live || answer.is_none())
            .unwrap_or(behind),
        last_contact: contact.map(|at| at.elapsed()),
        sessions: answer.map_or(0, |answer| answer.count),
        conditions: answer.map(conditions).unwrap_or_default(),
        ..MemberHealth::default()
    }
}

/// The conditions that a member reports, cut to their limits.
fn conditions(answer: &SessionsResponse) -> Vec<ReportedEvent> {
    // The round trip through an event record applies the limits. The instance, the source and the reporter are
    // placeholders, because only `told`, the event itself, is kept.
    let reported = Conditions {
        instance: 0,
        events: answer.conditions.clone(),
    };
    events::conditions_from_wire(reported, "", since_1970())
        .into_iter()
        .filter_map(|record| events::to_admin(record, 0).told)
        .collect()
}

/// Why the initial members have not formed their cluster yet; `None` if this controller knows no such reason.
fn founding_obstacle(node: &Node) -> Option<admin::FoundingObstacle> {
    let obstacle = node.founding_obstacle()?;
    Some(admin::FoundingObstacle {
        message: format!("{} has no cluster yet: {obstacle}", node.settings().name),
        hint: obstacle.hint().to_owned(),
        from_first_founder: node.is_first_founder(),
    })
}

fn used_ids(state: &ClusterState) -> Vec<u64> {
    state.used_ids.iter().map(|id| id.get()).collect()
}
