//! The active conditions of routers, for which a controller sends alerts. A `source` is a router's name in its records,
//! such as `router edge-7`. The caller passes a monotonic time in milliseconds.
//!
//! A controller learns of them in two ways. A router with a session here sends all its active conditions after each
//! change, and a condition stays active until it is missing there. A router also reports the start and the end of a
//! condition as events, but the end may reach another controller. So a condition that is known only from its start
//! stays active for as long as the alert of an event fires.
//!
//! When a router moves, its alerts are handed over. For each router, this controller is *serving* (the router is in
//! `kept`), *waiting* for its return (it is in `away` too), or has *released* it (it is no longer in `kept`). Each cell
//! is the next state, by the [`RouterLocation`]:
//!
//! | state    | `Here`   | `Away`   | `Away` after [`AWAY_MAX`] | `Elsewhere` | `Forgotten` |
//! |----------|----------|----------|---------------------------|-------------|-------------|
//! | serving  | serving  | waiting  | waiting                   | released    | released    |
//! | waiting  | serving  | waiting  | released                  | released    | released    |
//! | released | released | released | released                  | released    | released    |
//!
//! This controller sends the alerts while it is serving or waiting. It releases them without resolving them, because the
//! next controller may send the same ones. In every state, it is serving again once the router sends its conditions.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::groups::{GROUP_ABOVE, group, kind_of};
use super::outbox::{ALERTS_WAITING_MAX, EVENT_FIRES_FOR, FIRING_MIN};
use crate::events::{EventRecord, Kind};
use pilothouse_domain::timing::millis;

/// Most conditions kept: one for each router that a controller serves.
pub(super) const CONDITIONS_MAX: usize = 16_384;
/// Most alerts for conditions of routers. The rest of the outbox is for events and for conditions of this controller.
const ACTIVE_MAX: usize = ALERTS_WAITING_MAX / 2;
const _: () = assert!(
    <Kind as strum::VariantArray>::VARIANTS.len() < ACTIVE_MAX,
    "each kind has room for an alert"
);
/// Most conditions kept of one router, more than it can have in practice.
pub(super) const CONDITIONS_PER_ROUTER_MAX: usize = 16;
/// How long a router without any session keeps its alerts: longer than a restart or an upgrade takes. After that it is
/// unknown whether its conditions are still active.
pub const AWAY_MAX: Duration = Duration::from_secs(15 * 60);

/// Where a router has a session, which is its open connection to a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterLocation {
    /// Connected to this controller, which receives its active conditions.
    Here,
    /// Connected to another controller, which sends its alerts.
    Elsewhere,
    /// Nowhere, as far as this controller knows.
    Away,
    /// The router was removed from the cluster.
    Forgotten,
}

/// Source, code and subject, which identify a condition.
type Name = (String, String, String);

#[derive(Debug)]
struct Condition {
    record: EventRecord,
    /// When this controller first learned of it.
    since_ms: u64,
    /// When its alert ends; `None` while the condition is active.
    until_ms: Option<u64>,
    /// Counts the conditions in the order of their arrival.
    order: u64,
    /// Whether the last [`RemoteConditions::take`] gave it an alert of its own.
    has_alert: bool,
}

#[derive(Debug, Default)]
pub(super) struct RemoteConditions {
    kept: BTreeMap<Name, Condition>,
    /// The routers without a session, and since when.
    away: BTreeMap<String, u64>,
    /// Conditions for which this controller no longer sends alerts, since the last [`RemoteConditions::take`].
    released: Vec<EventRecord>,
    /// The kinds of conditions that have one alert for all routers.
    grouped: BTreeSet<&'static str>,
    order: u64,
}

impl RemoteConditions {
    /// Handles the start of a condition that arrives as an event. Its alert ends after `EVENT_FIRES_FOR`, unless the
    /// router also lists it among its active conditions. Returns how many conditions were dropped to make room.
    pub(super) fn started(&mut self, record: EventRecord, now_ms: u64) -> u64 {
        let is_active = self
            .kept
            .get(&name(&record))
            .is_some_and(|known| known.until_ms.is_none());
        let until_ms = if is_active {
            None
        } else {
            Some(now_ms + millis(EVENT_FIRES_FOR))
        };
        self.keep(record, until_ms, now_ms)
    }

    /// Handles the end of a condition. Its alert fires for at least [`FIRING_MIN`].
    pub(super) fn resolved(&mut self, record: &EventRecord) {
        if let Some(known) = self.kept.get_mut(&name(record)) {
            known.end();
        }
    }

    /// Replaces the conditions of a router with those that are active now. Returns how many were dropped to make room.
    pub(super) fn replace(&mut self, source: &str, records: Vec<EventRecord>, now_ms: u64) -> u64 {
        let active: Vec<_> = records.iter().map(name).collect();
        let from_source = self.kept.range_mut(first_name_of(source)..);
        for (name, known) in from_source.take_while(|(name, _)| name.0 == source) {
            if !active.contains(name) {
                known.end();
            }
        }
        self.away.remove(source);
        let mut dropped = 0;
        for record in records {
            dropped += self.keep(record, None, now_ms);
        }
        dropped
    }

    pub(super) fn set_location(&mut self, source: &str, at: RouterLocation, now_ms: u64) {
        match at {
            RouterLocation::Here => {
                self.away.remove(source);
            }
            RouterLocation::Away => {
                let since_ms = *self.away.entry(source.to_owned()).or_insert(now_ms);
                if now_ms.saturating_sub(since_ms) >= millis(AWAY_MAX) {
                    self.release(self.names_of(source));
                }
            }
            RouterLocation::Elsewhere | RouterLocation::Forgotten => {
                self.away.remove(source);
                self.release(self.names_of(source));
            }
        }
    }

    /// The routers that have conditions.
    pub(super) fn sources(&self) -> Vec<String> {
        let mut sources: Vec<_> = self.kept.keys().map(|(source, ..)| source.clone()).collect();
        sources.dedup();
        sources
    }

    /// Returns the records to send alerts for, and those that were released since the last call.
    ///
    /// It also removes the conditions that have ended, and decides which kinds are grouped. A grouped kind has one
    /// record for all routers, and the alerts of the single routers are released.
    pub(super) fn take(&mut self, now_ms: u64) -> (Vec<EventRecord>, Vec<EventRecord>) {
        self.kept
            .retain(|_, known| known.until_ms.is_none_or(|until_ms| until_ms > now_ms));
        let sources = self.sources();
        self.away.retain(|source, _| sources.binary_search(source).is_ok());
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for known in self.kept.values_mut() {
            by_kind.entry(kind_of(&known.record)).or_default().push(known);
        }
        // An alert that found no room would look resolved, so each kind keeps to its share.
        let share = GROUP_ABOVE.min(ACTIVE_MAX / by_kind.len().max(1));
        let were_grouped = std::mem::take(&mut self.grouped);
        let mut active = Vec::new();
        for (kind, mut conditions) in by_kind {
            // Ungrouping needs half as many routers, so that a fluctuating number does not switch back and forth.
            let ungrouped_max = if were_grouped.contains(kind) { share / 2 } else { share };
            let is_grouped = conditions.len() > ungrouped_max;
            for known in &mut conditions {
                if known.has_alert && is_grouped {
                    self.released.push(known.record.clone());
                }
                known.has_alert = !is_grouped;
            }
            let records = conditions.iter().map(|known| &known.record);
            if is_grouped {
                self.grouped.insert(kind);
                let routers: BTreeSet<_> = records.clone().map(|record| &record.source).collect();
                active.extend(group(records, routers.len()));
            } else {
                active.extend(records.cloned());
            }
        }
        (active, std::mem::take(&mut self.released))
    }

    /// Adds or updates a condition, whose alert ends at `until_ms`; `None` keeps it active. Returns how many conditions
    /// were dropped to make room.
    fn keep(&mut self, record: EventRecord, until_ms: Option<u64>, now_ms: u64) -> u64 {
        let name = name(&record);
        if let Some(known) = self.kept.get_mut(&name) {
            known.record = record;
            known.until_ms = until_ms;
            return 0;
        }
        let router_count = self.names_of(&name.0).len();
        let total_count = self.kept.len();
        let displaced = if router_count >= CONDITIONS_PER_ROUTER_MAX {
            self.oldest(Some(&name.0))
        } else if total_count >= CONDITIONS_MAX {
            // A grouped condition goes first, because the alert of a group does not depend on one router.
            let in_group = self
                .kept
                .iter()
                .find(|(_, known)| self.grouped.contains(kind_of(&known.record)));
            in_group.map(|(name, _)| name.clone()).or_else(|| self.oldest(None))
        } else {
            None
        };
        self.release(displaced);
        let dropped = total_count - self.kept.len();
        self.order += 1;
        self.kept.insert(
            name,
            Condition {
                record,
                since_ms: now_ms,
                until_ms,
                order: self.order,
                has_alert: false,
            },
        );
        dropped as u64
    }

    /// The condition of this router that arrived first; with `None`, that of any router.
    fn oldest(&self, source: Option<&str>) -> Option<Name> {
        let candidates = self
            .kept
            .iter()
            .filter(|(name, _)| source.is_none_or(|source| name.0 == source));
        candidates
            .min_by_key(|(_, known)| known.order)
            .map(|(name, _)| name.clone())
    }

    fn names_of(&self, source: &str) -> Vec<Name> {
        let later = self.kept.range(first_name_of(source)..);
        later
            .map(|(name, _)| name)
            .take_while(|name| name.0 == source)
            .cloned()
            .collect()
    }

    /// Removes conditions without resolving their alerts: they may still be active, and another controller may send the
    /// alerts. The alerts expire otherwise.
    fn release(&mut self, names: impl IntoIterator<Item = Name>) {
        let removed = names.into_iter().filter_map(|name| self.kept.remove(&name));
        self.released
            .extend(removed.filter(|known| known.has_alert).map(|known| known.record));
    }
}

impl Condition {
    /// Ends the condition as soon as its alert has fired for [`FIRING_MIN`].
    fn end(&mut self) {
        let earliest_end_ms = self.since_ms + millis(FIRING_MIN);
        self.until_ms = Some(
            self.until_ms
                .map_or(earliest_end_ms, |until_ms| until_ms.min(earliest_end_ms)),
        );
    }
}

fn name(record: &EventRecord) -> Name {
    (record.source.clone(), record.code.clone(), record.subject.clone())
}

/// The name that sorts before all conditions of `source`.
fn first_name_of(source: &str) -> Name {
    (source.to_owned(), String::new(), String::new())
}

#[cfg(test)]
mod tests;
