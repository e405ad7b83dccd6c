//! Encodes pages of routers as messages `RouterChanges`. Consumers that are up to date all need the same page, so they
//! share it.
//!
//! Each page is read under a short lock of its own, so the pages of a list come from different states. The changes
//! since the list began repair that. Only a page that reaches the newest change has a cursor.

use std::collections::VecDeque;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use pilothouse_domain::registry::{CHANGES_PER_PAGE_MAX, Cursor};
use pilothouse_domain::state::{ClusterState, RouterRecord};
use pilothouse_proto::encoded::{Encoded, Fields};
use pilothouse_raft::Node;

/// Number of recent pages that are kept for other consumers: the changes of one pause under the heaviest load.
const SHARED_PAGES_MAX: usize = 8;
/// Enough for most entries, so that a page is allocated once.
const USUAL_ENTRY_BYTES: usize = 128;

/// The current records of the routers that some log entries have changed.
pub(super) struct ChangePage {
    /// It covers the log indexes after this one, up to and including `until`.
    after: u64,
    pub(super) until: u64,
    /// The applied index of the state that the records come from.
    pub(super) read_at: u64,
    pub(super) routers: usize,
    pub(super) has_cursor: bool,
    pub(super) made: Instant,
    pub(super) message: Encoded,
}

/// A part of the list of all routers.
pub(super) struct ListPage {
    /// The last id in it; `None` if no page follows.
    pub(super) next_after: Option<String>,
    pub(super) read_at: u64,
    pub(super) message: Encoded,
}

pub(super) struct Pages {
    node: Node,
    /// The newest page is last.
    recent: Mutex<VecDeque<Arc<ChangePage>>>,
}

impl Pages {
    pub(super) fn new(node: Node) -> Self {
        let recent = Mutex::default();
        Self { node, recent }
    }

    /// The next changes after a log index; `None` if the journal no longer has them all. The records are no older than
    /// `read_at`, so that the consumer's copy never goes backwards.
    pub(super) fn changes(&self, after: u64, read_at: u64, unreachable: &[u64]) -> Option<Arc<ChangePage>> {
        let mut recent = self.recent.lock();
        let fits = |page: &&Arc<ChangePage>| (page.after..page.until).contains(&after) && page.read_at >= read_at;
        if let Some(shared) = recent.iter().rev().find(fits) {
            return Some(shared.clone());
        }
        let page = Arc::new(self.read_changes(after, unreachable)?);
        if page.routers > 0 {
            if recent.len() == SHARED_PAGES_MAX {
                recent.pop_front();
            }
            recent.push_back(page.clone());
        }
        Some(page)
    }

    fn read_changes(&self, after: u64, unreachable: &[u64]) -> Option<ChangePage> {
        self.node.read_with_journal(|state, journal| {
            let page = journal.page_after(after)?;
            let mut message = Message::for_entries(page.routers.len() + 1);
            for router in &page.routers {
                message.current(state, router.as_str());
            }
            let cursor = cursor_of(state).filter(|_| page.next_after.is_none());
            if let Some(cursor) = &cursor {
                message.cursor(cursor, unreachable);
            }
            Some(ChangePage {
                after,
                until: page.next_after.unwrap_or(state.applied_index()),
                read_at: state.applied_index(),
                routers: page.routers.len(),
                has_cursor: cursor.is_some(),
                made: Instant::now(),
                message: message.finish(),
            })
        })
    }

    /// The registered and the banned routers whose ids follow `after`. The empty id begins the list, with `reset`.
    pub(super) fn list(&self, after: &str) -> ListPage {
        let mut message = Message::for_entries(CHANGES_PER_PAGE_MAX);
        if after.is_empty() {
            message.reset();
        }
        self.node.read(|state| {
            let mut records = state.routers.after(after).peekable();
            let mut bans = state.banned.range::<str, _>((Excluded(after), Unbounded)).peekable();
            let mut last = None;
            for _ in 0..CHANGES_PER_PAGE_MAX {
                let next_record = records.peek().map(|record| record.router);
                if let Some(banned) = bans.next_if(|banned| next_record.is_none_or(|id| banned.as_str() < id)) {
                    message.banned(banned.as_str());
                    last = Some(banned.as_str());
                } else if let Some(record) = records.next() {
                    message.record(&record);
                    last = Some(record.router);
                }
            }
            let has_more = records.peek().is_some() || bans.peek().is_some();
            ListPage {
                next_after: last.filter(|_| has_more).map(str::to_owned),
                read_at: state.applied_index(),
                message: message.finish(),
            }
        })
    }
}

/// `None` until the cluster is founded.
pub(super) fn cursor_of(state: &ClusterState) -> Option<Cursor> {
    let index = state.applied_index();
    state.identity.map(|identity| Cursor { identity, index })
}

/// A `RouterChanges` that is encoded straight from the table of routers, because the state machine waits meanwhile. The
/// numbers are the field numbers of `proto/admin.proto`.
struct Message(Fields);

impl Message {
    fn for_entries(entries: usize) -> Self {
        Self(Fields(Vec::with_capacity(entries * USUAL_ENTRY_BYTES)))
    }

    fn reset(&mut self) {
        self.0.number(1, 1);
    }

    fn current(&mut self, state: &ClusterState, router: &str) {
        match state.routers.get(router) {
            Some(record) => self.record(&record),
            None if state.banned.contains(router) => self.banned(router),
            None => self.0.bytes(3, router),
        }
    }

    fn record(&mut self, record: &RouterRecord<'_>) {
        self.0.message(2, |entry| {
            entry.bytes(1, record.router);
            for (name, value) in record.labels() {
                entry.message(2, |label| {
                    label.bytes(1, name);
                    label.bytes(2, value);
                });
            }
            entry.bytes(3, record.software_version);
            entry.bytes(4, record.boot.to_bytes());
            entry.number(5, record.history.registered_ms);
            entry.number(6, record.history.updated_ms);
        });
    }

    fn banned(&mut self, router: &str) {
        self.0.message(2, |entry| {
            entry.bytes(1, router);
            entry.number(7, 1);
        });
    }

    fn cursor(&mut self, cursor: &Cursor, unreachable: &[u64]) {
        self.0.bytes(4, cursor.to_string());
        for controller in unreachable {
            self.0.number(8, *controller);
        }
    }

    fn finish(self) -> Encoded {
        Encoded(self.0.0.into())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use pilothouse_domain::command::Registration;
    use pilothouse_domain::ids::{BootId, RouterId};
    use pilothouse_domain::negotiation::ProtocolRange;
    use pilothouse_domain::state::RouterHistory;
    use pilothouse_proto::admin::{RouterChanges, RouterEntry};

    #[test]
    fn prost_reads_every_field() {
        let labels =
            [("empty", String::new()), ("long", "ü".repeat(200))].map(|(name, value)| (name.to_owned(), value));
        let registration = Registration {
            router: RouterId::new("edge-1").unwrap(),
            boot: BootId::from_u128(7),
            sequence: 1,
            software_version: "0.1".into(),
            protocols: ProtocolRange::SUPPORTED,
            labels: labels.iter().cloned().collect(),
            keys: Vec::new(),
        };
        let history = RouterHistory {
            registered_ms: 5,
            updated_ms: 6,
            ..RouterHistory::default()
        };
        let mut state = ClusterState::default();
        state.routers.insert(&registration, &history);
        state.banned.insert(RouterId::new("edge-2").unwrap());
        let cursor = "00000000-0000-0000-0000-000000000001/1/-/9";
        let mut message = Message::for_entries(0);
        message.reset();
        for router in ["edge-1", "edge-2", "edge-3"] {
            message.current(&state, router);
        }
        message.cursor(&cursor.parse().unwrap(), &[2, 300]);
        let registered = RouterEntry {
            id: "edge-1".into(),
            labels: labels.into(),
            software_version: "0.1".into(),
            boot_id: registration.boot.to_bytes().into(),
            registered_ms: 5,
            updated_ms: 6,
            banned: false,
        };
        let banned = RouterEntry {
            id: "edge-2".into(),
            banned: true,
            ..RouterEntry::default()
        };
        let expected = RouterChanges {
            reset: true,
            routers: vec![registered, banned],
            removed: vec!["edge-3".into()],
            cursor: cursor.into(),
            unreachable: vec![2, 300],
            ..RouterChanges::default()
        };
        assert_eq!(RouterChanges::decode(message.finish().0), Ok(expected));
    }
}
