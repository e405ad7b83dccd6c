//! Works out where each router is connected, from the reports of all controllers. Nothing here does I/O.
//!
//! Most sessions of a fleet differ only in the router's id and in the time since the router was heard. Such sessions
//! share their other fields, both in memory and on the wire.
//!
//! The reports also have the last session of routers that have left, which is an *ended* one.
//!
//! Terms: session in `guide/concepts.md`; watch in `controller/list_publisher/mod.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use pilothouse_domain::absence::LastSeen;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::state::RouterRecord;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::Kind;
use pilothouse_proto::relay::{AlikeSession, LiveSession, SessionsResponse};
use pilothouse_proto::router::{Outputs, ReportedEvent};

/// Most sessions in one group. The limit keeps a page of groups within the size of a message.
const ALIKE_MAX: usize = 32;

/// Groups the sessions that are alike. Each result is the first session of its group, with the others in `alike`.
pub(crate) fn grouped(sessions: impl Iterator<Item = LiveSession>) -> Vec<LiveSession> {
    let mut kinds = HashMap::<Vec<u8>, (LiveSession, Vec<AlikeSession>)>::new();
    for mut session in sessions {
        let individual = take_individual(&mut session);
        let kind = prost::Message::encode_to_vec(&session);
        let (_, members) = kinds.entry(kind).or_insert((session, Vec::new()));
        members.push(individual);
    }
    let mut groups = Vec::new();
    for (shared, members) in kinds.values() {
        for group in members.chunks(ALIKE_MAX) {
            groups.push(LiveSession {
                router_id: group[0].router_id.clone(),
                last_heard_ms: group[0].last_heard_ms,
                alike: group[1..].to_vec(),
                ..shared.clone()
            });
        }
    }
    groups
}

/// Whether a router reports with this condition that its newest certificate is only in its memory.
pub(crate) fn is_unsaved(condition: &ReportedEvent) -> bool {
    condition.code == Kind::CertificateUnsaved.as_str()
}

/// What the replicated state and the controllers know about the last contact with a router.
pub(crate) fn last_seen(record: Option<&RouterRecord<'_>>, seen: Option<&RouterPresence>) -> LastSeen {
    LastSeen {
        heard_ms: seen.and_then(RouterPresence::silent_ms),
        registered_at_ms: record.map_or(0, |record| record.history.updated_ms),
        gone_since_ms: record.map_or(0, |record| record.notes.gone_since_ms),
    }
}

/// Takes out of a session the fields that it does not share with others.
fn take_individual(session: &mut LiveSession) -> AlikeSession {
    AlikeSession {
        router_id: take(&mut session.router_id),
        last_heard_ms: take(&mut session.last_heard_ms),
    }
}

/// One session of a router, as a controller reported it.
#[derive(Debug)]
struct Reported {
    controller: u64,
    /// Whether the session is still open.
    is_live: bool,
    /// Time since the router's last message in this session.
    last_heard_ms: u64,
    /// The fields that the session shares with its group. `router_id`, `last_heard_ms` and `alike` are empty in it.
    shared: Arc<LiveSession>,
}

/// What the controllers know about one router.
#[derive(Debug, Default)]
pub(crate) struct RouterPresence {
    sessions: Vec<Reported>,
    /// The controllers at which it has a watch.
    pub(crate) watches: Vec<u64>,
    /// The newest protocol among those watches; 0 if it is unknown.
    pub(crate) watch_protocol: u32,
}

impl RouterPresence {
    fn live(&self) -> impl Iterator<Item = &Reported> {
        self.sessions.iter().filter(|session| session.is_live)
    }

    /// The router's open sessions, each with the id of its controller. Their `router_id` is empty.
    pub(crate) fn live_sessions(&self) -> Vec<(u64, LiveSession)> {
        let mut sessions = Vec::new();
        for session in self.live() {
            let whole = LiveSession {
                last_heard_ms: session.last_heard_ms,
                ..LiveSession::clone(&session.shared)
            };
            sessions.push((session.controller, whole));
        }
        sessions
    }

    /// The open session that was heard last, or else the ended session that was heard last. Within each of the two
    /// kinds, a session that reports on a drain goes before one that does not.
    pub(crate) fn latest(&self) -> Option<&LiveSession> {
        let latest = self.sessions.iter().min_by_key(|session| {
            (
                !session.is_live,
                session.shared.drained.is_none(),
                session.last_heard_ms,
            )
        });
        latest.map(|session| &*session.shared)
    }

    pub(crate) fn has_session(&self) -> bool {
        self.live().next().is_some()
    }

    /// Whether the router has an open session or a watch.
    pub(crate) fn is_connected(&self) -> bool {
        self.has_session() || !self.watches.is_empty()
    }

    /// The controllers with which the router has an open session or a watch.
    pub(crate) fn connected_to(&self) -> Vec<ControllerId> {
        let ids = self.live().map(|session| &session.controller).chain(&self.watches);
        ids.copied().filter_map(ControllerId::new).collect()
    }

    /// Whether a restart would leave the router with an older certificate than its sessions use.
    pub(crate) fn has_unsaved_certificate(&self) -> bool {
        self.live()
            .any(|session| session.shared.conditions.iter().any(is_unsaved))
    }

    /// What the router has reported about its outputs, such as its forwarders, in the open session that was heard last.
    pub(crate) fn outputs(&self) -> Option<&Outputs> {
        let latest = self.live().min_by_key(|session| session.last_heard_ms)?;
        latest.shared.outputs.as_ref()
    }

    /// Time since any controller heard the router; `None` if none remembers it. An open watch counts as 0.
    pub(crate) fn silent_ms(&self) -> Option<u64> {
        let sessions = self.sessions.iter().map(|session| session.last_heard_ms);
        sessions.chain(self.watches.iter().map(|_| 0)).min()
    }

    /// The controllers with which the router had a session within this time, according to the router or to the
    /// controllers, and those at which it has a watch.
    pub(crate) fn reached(&self, within: Duration) -> BTreeSet<ControllerId> {
        let recent = self
            .sessions
            .iter()
            .filter(|session| session.last_heard_ms <= millis(within));
        let ids = recent.flat_map(|session| session.shared.reached_controllers.iter().chain([&session.controller]));
        ids.chain(&self.watches)
            .copied()
            .filter_map(ControllerId::new)
            .collect()
    }
}

/// The sessions of all routers, as the members have reported them.
#[derive(Debug, Default)]
pub(crate) struct ClusterSessions {
    pub(crate) routers: BTreeMap<RouterId, RouterPresence>,
    /// The members that did not respond. Their sessions are missing from `routers`.
    pub(crate) unreachable: Vec<ControllerId>,
    /// For how long each member has known all of its sessions; `None` if the member does not report that.
    pub(crate) remembers_ms: BTreeMap<ControllerId, Option<u64>>,
}

impl FromIterator<(ControllerId, Option<SessionsResponse>)> for ClusterSessions {
    fn from_iter<I: IntoIterator<Item = (ControllerId, Option<SessionsResponse>)>>(answers: I) -> Self {
        let mut sessions = Self::default();
        for (controller, answer) in answers {
            let remembers_ms = answer.as_ref().and_then(|answer| answer.remembers_ms);
            sessions.remembers_ms.insert(controller, remembers_ms);
            match answer {
                Some(answer) => sessions.add(controller.get(), answer),
                None => sessions.unreachable.push(controller),
            }
        }
        sessions
    }
}

impl ClusterSessions {
    fn add(&mut self, controller: u64, answer: SessionsResponse) {
        for group in answer.sessions {
            self.add_group(controller, group, true);
        }
        for group in answer.ended {
            self.add_group(controller, group, false);
        }
        let protocols = answer.watch_protocols.into_iter().chain(std::iter::repeat(0));
        for (id, protocol) in answer.watching.into_iter().zip(protocols) {
            if let Ok(router) = RouterId::new(id) {
                let seen = self.routers.entry(router).or_default();
                seen.watches.push(controller);
                seen.watch_protocol = seen.watch_protocol.max(protocol);
            }
        }
    }

    fn add_group(&mut self, controller: u64, mut group: LiveSession, is_live: bool) {
        let first = take_individual(&mut group);
        let others = take(&mut group.alike);
        let shared = Arc::new(group);
        for session in std::iter::once(first).chain(others) {
            if let Ok(router) = RouterId::new(session.router_id) {
                self.routers.entry(router).or_default().sessions.push(Reported {
                    controller,
                    is_live,
                    last_heard_ms: session.last_heard_ms,
                    shared: shared.clone(),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grouping_shortens_a_report_and_loses_nothing() {
        let session = |number: u64| LiveSession {
            router_id: format!("edge-{number}"),
            last_heard_ms: number,
            last_refusal: if number == 7 { "stale" } else { "" }.into(),
            ..Default::default()
        };
        let read = |sessions| {
            let answer = SessionsResponse {
                sessions,
                ..Default::default()
            };
            let all = ClusterSessions::from_iter([(ControllerId::new(1).unwrap(), Some(answer))]);
            let routers = all.routers.into_iter();
            routers.map(|(id, seen)| (id, seen.live_sessions())).collect::<Vec<_>>()
        };
        let groups = grouped((0..100).map(session));
        assert_eq!(groups.len(), 1 + 99_usize.div_ceil(ALIKE_MAX));
        let routers = read(groups);
        assert_eq!(routers.len(), 100);
        assert_eq!(routers, read((0..100).map(session).collect()));
    }
}
