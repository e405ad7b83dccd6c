//! Keeps a copy of the selected routers from the messages of `WatchRouters`, and turns its changes into events. Nothing
//! here does I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use serde::Serialize;

use pilothouse_proto::admin::{RouterChanges, RouterEntry};

/// The names are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub(super) enum EventKind {
    Registered,
    Updated,
    Connected,
    Disconnected,
    Banned,
    Removed,
}

pub(super) struct Event<'a> {
    pub(super) kind: EventKind,
    pub(super) router: &'a RouterEntry,
    pub(super) is_connected: bool,
}

/// What a stream has sent since its last cursor.
#[derive(Default)]
pub(super) struct Update {
    reset: bool,
    /// `None` for a router that is gone, or not selected.
    records: BTreeMap<String, Option<RouterEntry>>,
    reset_connected: bool,
    connections: BTreeMap<String, bool>,
}

impl Update {
    pub(super) fn add(&mut self, message: RouterChanges, is_selected: impl Fn(&RouterEntry) -> bool) {
        if message.reset {
            self.reset = true;
            self.records.clear();
        }
        if message.reset_connected {
            self.reset_connected = true;
            self.connections.clear();
        }
        for router in message.routers {
            if is_selected(&router) {
                self.records.insert(router.id.clone(), Some(router));
            } else {
                self.remove(router.id);
            }
        }
        for id in message.removed {
            self.remove(id);
        }
        self.connections
            .extend(message.connected.into_iter().map(|id| (id, true)));
        self.connections
            .extend(message.disconnected.into_iter().map(|id| (id, false)));
    }

    fn remove(&mut self, id: String) {
        // A reset removes what it does not name, so the rest of the fleet takes no memory.
        if self.reset {
            self.records.remove(&id);
        } else {
            self.records.insert(id, None);
        }
    }
}

#[derive(Default)]
pub(super) struct FleetCopy {
    records: BTreeMap<String, RouterEntry>,
    connected: BTreeSet<String>,
    /// The ids that meet the conditions which only controllers can check; `None` without such conditions.
    admitted: Option<BTreeSet<String>>,
}

impl FleetCopy {
    /// The number of routers that the events have described.
    pub(super) fn shown(&self) -> usize {
        self.records.keys().filter(|id| self.admits(id)).count()
    }

    fn admits(&self, id: &str) -> bool {
        self.admitted.as_ref().is_none_or(|admitted| admitted.contains(id))
    }

    /// Applies an update, and reports only what really differs.
    pub(super) fn apply(&mut self, mut update: Update, mut report: impl FnMut(Event<'_>)) {
        if update.reset {
            for id in self.records.keys() {
                update.records.entry(id.clone()).or_insert(None);
            }
        }
        if update.reset_connected {
            for id in &self.connected {
                update.connections.entry(id.clone()).or_insert(false);
            }
        }
        for (id, record) in take(&mut update.records) {
            let is_connected = update.connections.remove(&id).unwrap_or(self.connected.contains(&id));
            let before = self.records.remove(&id);
            if self.admits(&id) {
                report_record(before.as_ref(), record.as_ref(), is_connected, &mut report);
            }
            let is_new = before.is_none();
            self.records.extend(record.map(|record| (id.clone(), record)));
            // The event of a new router already says whether it is connected.
            if let Some(event) = self.connect(id, is_connected).filter(|_| !is_new) {
                report(event);
            }
        }
        for (id, is_connected) in update.connections {
            if let Some(event) = self.connect(id, is_connected) {
                report(event);
            }
        }
    }

    fn connect(&mut self, id: String, is_connected: bool) -> Option<Event<'_>> {
        let (is_changed, kind) = if is_connected {
            (self.connected.insert(id.clone()), EventKind::Connected)
        } else {
            (self.connected.remove(&id), EventKind::Disconnected)
        };
        let router = self.records.get(&id);
        let router = router.filter(|router| is_changed && !router.banned && self.admits(&id))?;
        Some(Event {
            kind,
            router,
            is_connected,
        })
    }

    /// Shows only these ids from now on.
    pub(super) fn admit(&mut self, admitted: BTreeSet<String>, mut report: impl FnMut(Event<'_>)) {
        for (id, record) in &self.records {
            let before = self.admits(id).then_some(record);
            let after = admitted.contains(id).then_some(record);
            report_record(before, after, self.connected.contains(id), &mut report);
        }
        self.admitted = Some(admitted);
    }
}

fn report_record(
    before: Option<&RouterEntry>,
    after: Option<&RouterEntry>,
    is_connected: bool,
    report: &mut impl FnMut(Event<'_>),
) {
    let (kind, router) = match (before, after) {
        (None, None) => return,
        (Some(before), Some(after)) if before == after => return,
        (Some(before), None) => (EventKind::Removed, before),
        (_, Some(after)) if after.banned => (EventKind::Banned, after),
        (Some(before), Some(after)) if !before.banned => (EventKind::Updated, after),
        (_, Some(after)) => (EventKind::Registered, after),
    };
    report(Event {
        kind,
        router,
        // A ban ends the sessions at once, but the set of connected ids waits for a move.
        is_connected: is_connected && !router.banned,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `reset`, `reset_connected`, or an id after a sign: a digit for a record of that version, `!` for a
    /// ban, `x` for a removal, `+` for a connection and `-` for a disconnection. Version 9 is not selected.
    fn events(copy: &mut FleetCopy, words: &str) -> String {
        let mut update = Update::default();
        for word in words.split_whitespace() {
            let mut message = RouterChanges::default();
            let (sign, id) = word.split_at(1);
            match sign {
                "r" if word == "reset" => message.reset = true,
                "r" => message.reset_connected = true,
                "x" => message.removed.push(id.into()),
                "+" => message.connected.push(id.into()),
                "-" => message.disconnected.push(id.into()),
                _ => message.routers.push(RouterEntry {
                    id: id.into(),
                    software_version: sign.into(),
                    banned: sign == "!",
                    ..RouterEntry::default()
                }),
            }
            update.add(message, |router| router.software_version != "9");
        }
        let mut lines = Vec::new();
        copy.apply(update, |event| {
            lines.push(format!("{:?} {}", event.kind, event.router.id))
        });
        lines.join(", ")
    }

    #[test]
    fn reports_only_real_changes() {
        let mut copy = FleetCopy::default();
        for (words, expected) in [
            ("reset_connected +a +z reset 1a 1b 9c", "Registered a, Registered b"),
            ("1a +a xq -q", ""),
            ("reset_connected +a +z reset 1a 1b 9c", ""),
            ("2a -a +b", "Updated a, Disconnected a, Connected b"),
            ("9a 1c", "Removed a, Registered c"),
            ("reset_connected +c", "Disconnected b, Connected c"),
            ("reset 1d reset !b", "Banned b, Removed c"),
            ("+b", ""),
            ("-b", ""),
            ("1b", "Registered b"),
            ("xb 1z", "Removed b, Registered z"),
        ] {
            assert_eq!(events(&mut copy, words), expected, "{words}");
        }
    }

    #[test]
    fn shows_only_the_ids_that_controllers_admit() {
        let mut copy = FleetCopy::default();
        copy.admit(["a".to_owned()].into(), |_| panic!("there are no routers"));
        assert_eq!(events(&mut copy, "reset 1a 1b"), "Registered a");
        assert_eq!(events(&mut copy, "2b +b"), "");
        let mut kinds = Vec::new();
        copy.admit(["b".to_owned()].into(), |event| {
            kinds.push((event.kind, event.is_connected))
        });
        assert_eq!(kinds, [(EventKind::Removed, false), (EventKind::Registered, true)]);
        assert_eq!(copy.shown(), 1);
    }
}
