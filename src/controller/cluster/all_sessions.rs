//! The sessions of the whole cluster. They are collected from all controllers on request, and never enter the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::certificates::Certificates;
use super::presence::{ClusterSessions, grouped};
use super::serving::Serving;
use crate::config::ControllerConfig;
use crate::list_publisher::ListPublisher;
use crate::services::Applications;
use crate::transport::connection_quotas::session_capacity;
use crate::transport::peers;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::state::{ClusterState, RouterRecord, RouterTable};
use pilothouse_domain::timing::millis;
use pilothouse_proto::relay::{SessionsRequest, SessionsResponse};
use pilothouse_raft::off_worker;
use pilothouse_rpc::convert::services;
use pilothouse_rpc::convert::status::live_session;
use pilothouse_rpc::fleet::EXAMPLES;
use pilothouse_rpc::session::LiveSession as Session;

/// Longest wait for a response of one controller; a slower one is listed as unreachable.
pub(crate) const GATHER_WITHIN: Duration = Duration::from_secs(1);

/// Asks the members about themselves and their sessions, and answers for this one.
#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) serving: Serving,
    pub(crate) publisher: Arc<ListPublisher>,
    pub(crate) config: Arc<ControllerConfig>,
    pub(crate) certificates: Certificates,
    pub(crate) applications: Arc<Applications>,
}

impl Sessions {
    pub(crate) fn publisher(&self) -> &Arc<ListPublisher> {
        &self.publisher
    }

    /// The response of this controller.
    pub(crate) fn own(&self, request: &SessionsRequest) -> SessionsResponse {
        let SessionsRequest { only, until, .. } = request;
        if request.ids_only {
            return self.own_ids();
        }
        let (node, publisher) = (self.serving.node(), &self.publisher);
        let disk = node.sync_times();
        let may_lead = self.serving.check().is_ok() && !disk.is_hung() && !disk.disk_full && !self.serving.has_moved();
        let own = SessionsResponse {
            // From the state, because Raft's status is published a moment later, and a leader reports here what its
            // barrier guarantees.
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
            return SessionsResponse {
                conditions: self.serving.conditions(),
                notes: self.certificates.notes.next(),
                services: services::to_wire(&self.applications.services()),
                applications: Some(self.applications.to_wire()),
                ..own
            };
        }
        let shown = |live: &Arc<Session>| {
            let mut session = live_session(live);
            if !only.is_empty() {
                session.forwarding = live.read(|facts| facts.forwarding.as_deref().cloned());
            }
            // A whole fleet may have the same condition.
            for condition in session.conditions.iter_mut().filter(|_| only.is_empty()) {
                (condition.message, condition.hint) = Default::default();
            }
            session
        };
        let listed = |sessions: Vec<Arc<Session>>| {
            let is_wanted = |session: &&Arc<Session>| until.is_empty() || session.router.as_str() <= until.as_str();
            let wanted = sessions.iter().filter(is_wanted).map(shown);
            if request.grouped {
                grouped(wanted)
            } else {
                wanted.collect()
            }
        };
        // In this order, a session that ends meanwhile is in both lists instead of in none.
        let sessions = publisher.sessions_of(only);
        let (ended, complete_for) = publisher.departures(only);
        SessionsResponse {
            sessions: listed(sessions),
            ended: listed(ended),
            watching: if only.is_empty() {
                publisher.watching()
            } else {
                Vec::new()
            },
            remembers_ms: Some(millis(complete_for)),
            ..own
        }
    }

    fn own_ids(&self) -> SessionsResponse {
        let mut watching = self.publisher.watching();
        watching.extend(
            self.publisher
                .sessions()
                .iter()
                .map(|session| session.router.to_string()),
        );
        SessionsResponse {
            watching,
            ..SessionsResponse::default()
        }
    }

    /// The routers that are connected to any member that responds. It costs a small part of [`Self::gather`].
    pub(crate) async fn connected(&self) -> impl Iterator<Item = String> + use<> {
        let request = SessionsRequest {
            ids_only: true,
            ..Default::default()
        };
        // An older build returns its sessions instead.
        let ids = |one: SessionsResponse| {
            one.sessions
                .into_iter()
                .map(|session| session.router_id)
                .chain(one.watching)
        };
        self.ask_all(request).await.into_values().flatten().flat_map(ids)
    }

    /// Asks every other member, all at the same time. `None` for those that do not respond.
    pub(crate) async fn ask_members(&self, request: SessionsRequest) -> Vec<(ControllerId, Option<SessionsResponse>)> {
        let node = self.serving.node();
        let others = node.read(members).into_iter().filter(|id| Some(*id) != node.me().id);
        let ask = async |id| (id, peers::sessions(node, id, request.clone(), GATHER_WITHIN).await.ok());
        join_all(others.map(ask)).await
    }

    /// The same, with the response of this controller.
    pub(crate) async fn ask_all(&self, request: SessionsRequest) -> BTreeMap<ControllerId, Option<SessionsResponse>> {
        let others = self.ask_members(request.clone()).await;
        let own = self.serving.node().me().id.map(|me| (me, Some(self.own(&request))));
        others.into_iter().chain(own).collect()
    }

    /// The sessions of all routers, or of the one that a non-empty `only` names.
    pub(crate) async fn gather(&self, only: &str) -> ClusterSessions {
        let only = only.to_owned();
        self.gather_some(SessionsRequest {
            only,
            ..Default::default()
        })
        .await
    }

    pub(crate) async fn gather_some(&self, request: SessionsRequest) -> ClusterSessions {
        let answers = self
            .ask_all(SessionsRequest {
                grouped: true,
                ..request
            })
            .await;
        off_worker(|| answers.into_iter().collect())
    }
}

pub(crate) fn members(state: &ClusterState) -> Vec<ControllerId> {
    let applied = state.membership.as_ref();
    applied
        .map(|applied| applied.membership.members().map(|member| member.id).collect())
        .unwrap_or_default()
}

/// How many registered routers meet a condition, and the first few; `None` if there are none.
pub(crate) fn those(registered: &RouterTable, meets: impl Fn(&RouterRecord<'_>) -> bool) -> Option<(usize, String)> {
    let mut all = registered.iter().filter(meets);
    let first: Vec<_> = all.by_ref().take(EXAMPLES).map(|record| record.router).collect();
    (!first.is_empty()).then(|| (first.len() + all.count(), first.join(", ")))
}
