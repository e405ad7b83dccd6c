//! Asks the members about themselves and their sessions, and answers for this one.
//!
//! A controller also remembers the last session of routers that have left it, and reports those as `ended`. With
//! `count_only`, it reports its load, its problems and its services instead of its sessions. `proto/relay.proto` explains
//! the fields of `SessionsRequest` and `SessionsResponse`.
//!
//! Terms: session in `guide/concepts.md`; watch in `controller/list_publisher/mod.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::context::ControllerContext;
use super::drained_use::drained_use;
use super::presence::{grouped, is_unsaved};
use crate::list_publisher::IdRange;
use crate::transport::connection_quotas::session_capacity;
use crate::transport::peers;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::state::{ClusterState, RouterRecord, RouterTable};
use pilothouse_domain::timing::millis;
use pilothouse_ops::join_all;
use pilothouse_proto::relay::{LiveSession, SessionsRequest, SessionsResponse};
use pilothouse_proto::router::ReportedEvent;
use pilothouse_rpc::convert::services;
use pilothouse_rpc::convert::status::live_session;
use pilothouse_rpc::session::LiveSession as Session;

/// Longest wait for a response of one controller; a slower one is listed as unreachable.
pub(crate) const GATHER_WITHIN: Duration = Duration::from_secs(1);
/// A router registers at the first heartbeat of a session. This leaves time for an election and a retry.
const REGISTERS_WITHIN: Duration = Duration::from_secs(10);

impl ControllerContext {
    /// Returns this controller's own response. Depending on the request, it has only counts, only ids, or whole
    /// sessions.
    pub(crate) fn own_report(&self, request: &SessionsRequest) -> SessionsResponse {
        if request.ids_only {
            return self.own_contacts();
        }
        let node = self.serving.node();
        let publisher = &self.publisher;
        let disk = node.sync_times();
        // A controller reports no priority while it should not lead.
        let may_lead = self.serving.check().is_ok() && !disk.is_hung() && !disk.disk_full && !self.serving.has_moved();
        let own = SessionsResponse {
            // The index comes from the state, because Raft's status is published a moment later. A leader must report
            // here what its read barrier guarantees.
            applied_index: node.read(|state| state.applied.map_or(0, |applied| applied.index)),
            count: publisher.session_count() as u64,
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            routers_ahead: publisher.ahead().0 as u64,
            capacity: session_capacity(),
            zone: self.config.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
            priority: may_lead.then_some(self.config.priority),
            ..SessionsResponse::default()
        };
        if request.count_only {
            // This starts new probes of the ports of the named servers. Their results go into a later response.
            self.applications.checker.ports.probe_again(&request.probe);
            return SessionsResponse {
                conditions: self.serving.conditions(),
                // These are observations of routers that the leader has yet to write to the log.
                notes: self.certificates.notes.prune_and_list_unwritten(),
                services: services::to_wire(&self.applications.services()),
                applications: Some(self.applications.to_wire()),
                ..own
            };
        }
        let with_primary = self.applications.checker.with_primary();
        let ids = asked_ids(request);
        // In this order, a session that ends meanwhile is in both lists instead of in none.
        let sessions = publisher.sessions_of(ids);
        let (ended, complete_for) = publisher.departures(ids);
        let (watching, watch_protocols) = publisher.watching(ids);
        let registered = node.read(|state| state.routers.clone());
        SessionsResponse {
            sessions: describe_sessions(&sessions, request, &with_primary, Some(&registered)),
            ended: describe_sessions(&ended, request, &with_primary, None),
            watching,
            watch_protocols,
            remembers_ms: Some(millis(complete_for)),
            ..own
        }
    }

    /// A response that only says which routers are connected, and when the others have left.
    fn own_contacts(&self) -> SessionsResponse {
        // In this order, a session that ends meanwhile is in both lists instead of in none.
        let sessions = self.publisher.sessions();
        let (ended, complete_for) = self.publisher.departures(IdRange::default());
        let (watching, watch_protocols) = self.publisher.watching(IdRange::default());
        SessionsResponse {
            sessions: grouped(sessions.iter().map(|session| describe_contact(session))),
            ended: grouped(ended.iter().map(|session| describe_contact(session))),
            watching,
            watch_protocols,
            remembers_ms: Some(millis(complete_for)),
            ..SessionsResponse::default()
        }
    }

    /// Asks every other member, all at the same time. `None` for those that do not respond.
    pub(crate) async fn ask_members(&self, request: SessionsRequest) -> Vec<(ControllerId, Option<SessionsResponse>)> {
        let node = self.serving.node();
        let others = node.read(members).into_iter().filter(|id| Some(*id) != node.me().id);
        join_all(others.map(async |id| (id, peers::sessions(node, id, request.clone(), GATHER_WITHIN).await.ok())))
            .await
    }

    /// Works like [`Self::ask_members`], and adds the response of this controller.
    pub(crate) async fn ask_all(&self, request: SessionsRequest) -> BTreeMap<ControllerId, Option<SessionsResponse>> {
        let others = self.ask_members(request.clone()).await;
        let own = self
            .serving
            .node()
            .me()
            .id
            .map(|me| (me, Some(self.own_report(&request))));
        others.into_iter().chain(own).collect()
    }
}

fn asked_ids(request: &SessionsRequest) -> IdRange<'_> {
    let [from, until] = if request.only.is_empty() {
        [&request.from, &request.until]
    } else {
        [&request.only; 2]
    };
    IdRange { from, until }
}

/// Converts sessions to their wire form. `with_primary` names the services that have a primary. With `registered`, each
/// session is compared with its record.
fn describe_sessions(
    sessions: &[Arc<Session>],
    request: &SessionsRequest,
    with_primary: &[String],
    registered: Option<&RouterTable>,
) -> Vec<LiveSession> {
    let described = sessions.iter().map(|session| LiveSession {
        lacks_record: registered.is_some_and(|registered| lacks_record(session, registered)),
        ..describe_session(session, request, with_primary)
    });
    if request.grouped {
        grouped(described)
    } else {
        described.collect()
    }
}

/// Whether the session's router has had the time to register this start of its process, and has not.
fn lacks_record(session: &Session, registered: &RouterTable) -> bool {
    let is_of_session = |record: RouterRecord<'_>| session.boot.is_none_or(|boot| boot == record.boot);
    let is_due = session.opened.elapsed() >= REGISTERS_WITHIN;
    is_due && !registered.get(&session.router).is_some_and(is_of_session)
}

fn describe_session(session: &Arc<Session>, request: &SessionsRequest, with_primary: &[String]) -> LiveSession {
    let mut described = live_session(session);
    if !request.drained.is_empty() {
        described.drained = drained_use(session, &request.drained, with_primary);
    }
    if request.only.is_empty() {
        // A whole fleet may have the same condition, so a listing leaves out its texts.
        for condition in &mut described.conditions {
            condition.message = String::new();
            condition.hint = String::new();
        }
    } else {
        described.forwarding = session.read(|facts| facts.forwarding.as_deref().cloned());
        described.boot_id = session.boot.map(|boot| boot.to_bytes().to_vec()).unwrap_or_default();
    }
    described
}

/// When the session's router was last heard, and whether its newest certificate is unsaved, which means that a restart
/// of the router would lose it.
fn describe_contact(session: &Session) -> LiveSession {
    session.read(|facts| {
        let unsaved = facts.conditions.iter().find(|condition| is_unsaved(condition));
        let code_only = unsaved.map(|condition| ReportedEvent {
            code: condition.code.clone(),
            ..ReportedEvent::default()
        });
        LiveSession {
            router_id: session.router.to_string(),
            last_heard_ms: millis(facts.heard.elapsed()),
            conditions: Vec::from_iter(code_only),
            ..LiveSession::default()
        }
    })
}

/// The ids of the members in the applied membership, in ascending order.
pub(crate) fn members(state: &ClusterState) -> Vec<ControllerId> {
    let applied = state.membership.as_ref();
    applied
        .map(|applied| applied.membership.members().map(|member| member.id).collect())
        .unwrap_or_default()
}
