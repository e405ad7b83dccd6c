//! Where each router is connected, from the reports of all controllers. Pure.
//!
//! Most sessions of a fleet differ only in the router's id and its silence, so they share the rest, also on the wire.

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

/// Most sessions that one stands for. It keeps a page of them within the size of a message.
const ALIKE_MAX: usize = 32;

/// Lets one session stand for those that are like it.
pub(crate) fn grouped(sessions: impl Iterator<Item = LiveSession>) -> Vec<LiveSession> {
    let mut kinds = HashMap::<Vec<u8>, (LiveSession, Vec<AlikeSession>)>::new();
    for mut session in sessions {
        let own = take_own(&mut session);
        let kind = prost::Message::encode_to_vec(&session);
        kinds.entry(kind).or_insert((session, Vec::new())).1.push(own);
    }
    let groups = kinds.values().flat_map(|(shared, all)| {
        all.chunks(ALIKE_MAX).map(|some| LiveSession {
            router_id: some[0].router_id.clone(),
            last_heard_ms: some[0].last_heard_ms,
            alike: some[1..].to_vec(),
            ..shared.clone()
        })
    });
    groups.collect()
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

fn take_own(session: &mut LiveSession) -> AlikeSession {
    AlikeSession {
        router_id: take(&mut session.router_id),
        last_heard_ms: take(&mut session.last_heard_ms),
    }
}

#[derive(Debug)]
struct Reported {
    controller: u64,
    is_live: bool,
    last_heard_ms: u64,
    shared: Arc<LiveSession>,
}

/// What the controllers know about one router.
#[derive(Debug, Default)]
pub(crate) struct RouterPresence {
    sessions: Vec<Reported>,
    /// The controllers at which it has a watch.
    watches: Vec<u64>,
}

impl RouterPresence {
    fn live(&self) -> impl Iterator<Item = &Reported> {
        self.sessions.iter().filter(|session| session.is_live)
    }

    /// Its open sessions, each with the id of its controller, and without that of the router.
    pub(crate) fn live_sessions(&self) -> Vec<(u64, LiveSession)> {
        let whole = |session: &Reported| LiveSession {
            last_heard_ms: session.last_heard_ms,
            ..LiveSession::clone(&session.shared)
        };
        self.live()
            .map(|session| (session.controller, whole(session)))
            .collect()
    }

    /// The open session that was heard last, or else the last one that has ended.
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

    pub(crate) fn is_connected(&self) -> bool {
        self.has_session() || !self.watches.is_empty()
    }

    /// Whether a restart would leave the router with an older certificate than its sessions use.
    pub(crate) fn has_unsaved_certificate(&self) -> bool {
        self.live()
            .any(|session| session.shared.conditions.iter().any(is_unsaved))
    }

    /// What the router last reported about its outputs, if it is connected.
    pub(crate) fn outputs(&self) -> Option<&Outputs> {
        let latest = self.live().min_by_key(|session| session.last_heard_ms)?;
        latest.shared.outputs.as_ref()
    }

    /// Time since any controller heard the router.
    pub(crate) fn silent_ms(&self) -> Option<u64> {
        let sessions = self.sessions.iter().map(|session| session.last_heard_ms);
        sessions.chain(self.watches.iter().map(|_| 0)).min()
    }

    /// The controllers with which the router had a session within this time, according to it or to them.
    pub(crate) fn reached(&self, within: Duration) -> BTreeSet<ControllerId> {
        let recent = self.sessions.iter().filter(|one| one.last_heard_ms <= millis(within));
        let ids = recent.flat_map(|one| one.shared.reached_controllers.iter().chain([&one.controller]));
        ids.chain(&self.watches)
            .copied()
            .filter_map(ControllerId::new)
            .collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClusterSessions {
    pub(crate) routers: BTreeMap<RouterId, RouterPresence>,
    pub(crate) unreachable: Vec<ControllerId>,
    /// For how long each member knows all of its sessions; `None` if it does not say.
    pub(crate) remembers_ms: BTreeMap<ControllerId, Option<u64>>,
}

impl FromIterator<(ControllerId, Option<SessionsResponse>)> for ClusterSessions {
    fn from_iter<I: IntoIterator<Item = (ControllerId, Option<SessionsResponse>)>>(answers: I) -> Self {
        let mut all = Self::default();
        for (controller, answer) in answers {
            let remembers_ms = answer.as_ref().and_then(|answer| answer.remembers_ms);
            all.remembers_ms.insert(controller, remembers_ms);
            match answer {
                Some(answer) => all.add(controller.get(), answer),
                None => all.unreachable.push(controller),
            }
        }
        all
    }
}

impl ClusterSessions {
    fn add(&mut self, controller: u64, answer: SessionsResponse) {
        let live = answer.sessions.into_iter().map(|group| (group, true));
        for (mut group, is_live) in live.chain(answer.ended.into_iter().map(|group| (group, false))) {
            let (first, others) = (take_own(&mut group), take(&mut group.alike));
            let shared = Arc::new(group);
            for AlikeSession {
                router_id,
                last_heard_ms,
            } in std::iter::once(first).chain(others)
            {
                if let Ok(router) = RouterId::new(router_id) {
                    self.routers.entry(router).or_default().sessions.push(Reported {
                        controller,
                        is_live,
                        last_heard_ms,
                        shared: shared.clone(),
                    });
                }
            }
        }
        for router in answer.watching.into_iter().filter_map(|id| RouterId::new(id).ok()) {
            self.routers.entry(router).or_default().watches.push(controller);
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
