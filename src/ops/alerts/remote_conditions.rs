//! The active conditions of routers, for which a controller sends alerts. The caller passes a monotonic time in
//! milliseconds.
//!
//! A controller learns of them in two ways. A router with a session here sends all its active conditions after each
//! change; these stay active until one is missing. A router also reports the start and end of a condition as events,
//! but the end may reach another controller. So a condition known only from its start is active for as long as the
//! alert of an event.
//!
//! When a router moves, its alerts are handed over. Each cell is the next state, by the [`RouterLocation`]:
//!
//! | state    | `Here`   | `Away`   | `Away` after [`AWAY_MAX`] | `Elsewhere` | `Forgotten` |
//! |----------|----------|----------|---------------------------|-------------|-------------|
//! | serving  | serving  | waiting  | waiting                   | released    | released    |
//! | waiting  | serving  | waiting  | released                  | released    | released    |
//! | released | released | released | released                  | released    | released    |
//!
//! This controller sends the alerts while it is serving or waiting. It releases them without resolving them, because the
//! next controller may send the same ones. In every state, it is serving again once the router sends its conditions.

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
const _: () = assert!(<Kind as strum::VariantArray>::VARIANTS.len() < ACTIVE_MAX, "each kind has room for an alert");
/// Most conditions kept of one router, more than it can have in practice.
pub(super) const CONDITIONS_PER_ROUTER_MAX: usize = 16;
/// How long a router without any session keeps its alerts: longer than a restart or an upgrade takes. After that it is unknown
/// whether its conditions are still active.
pub const AWAY_MAX: Duration = Duration::from_secs(15 * 60);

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
    /// Handles the start of a condition. Returns how many conditions were dropped to make room.
    pub(super) fn started(&mut self, record: EventRecord, now_ms: u64) -> u64 {
        let lasts = self.kept.get(&name(&record)).is_some_and(|known| known.until_ms.is_none());
        let until_ms = if lasts { None } else { Some(now_ms + millis(EVENT_FIRES_FOR)) };
        self.keep(record, until_ms, now_ms)
    }

    /// Handles the end of a condition. Its alert fires for at least [`FIRING_MIN`].
    pub(super) fn resolved(&mut self, record: &EventRecord) {
        if let Some(known) = self.kept.get_mut(&name(record)) {
            known.end();
        }
    }

    /// Replaces the conditions of a router with those that are active now. Returns how many were dropped to make room.
    pub(super) fn replace(&mut self, source: &str, record: Vec<EventRecord>, now_ms: u64) -> u64 {
        let stands: Vec<_> = record.iter().map(name).collect();
        let theirs = self.kept.range_mut((source.to_owned(), String::new(), String::new())..);
        let theirs = theirs.take_while(|(name, _)| name.0 == source);
        for (_, known) in theirs.filter(|(name, _)| !stands.contains(name)) {
            known.end();
        }
        self.away.remove(source);
        record.into_iter().map(|record| self.keep(record, None, now_ms)).sum()
    }

    pub(super) fn set_location(&mut self, source: &str, at: RouterLocation, now_ms: u64) {
        match at {
            RouterLocation::Here => _ = self.away.remove(source),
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

    /// The active conditions, and those for which this controller no longer sends alerts.
    pub(super) fn take(&mut self, now_ms: u64) -> (Vec<EventRecord>, Vec<EventRecord>) {
        self.kept.retain(|_, known| known.until_ms.is_none_or(|until_ms| until_ms > now_ms));
        let sources = self.sources();
        self.away.retain(|source, _| sources.binary_search(source).is_ok());
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for known in self.kept.values_mut() {
            by_kind.entry(kind_of(&known.record)).or_default().push(known);
        }
        // An alert that found no room would look resolved, so each kind keeps to its share.
        let share = GROUP_ABOVE.min(ACTIVE_MAX / by_kind.len().max(1));
        let (mut active, were_grouped) = (Vec::new(), std::mem::take(&mut self.grouped));
        for (kind, mut conditions) in by_kind {
            // Ungrouping needs half as many routers, so that a fluctuating number does not switch back and forth.
            let is_grouped = conditions.len() > if were_grouped.contains(kind) { share / 2 } else { share };
            for known in &mut conditions {
                if std::mem::replace(&mut known.has_alert, !is_grouped) && is_grouped {
                    self.released.push(known.record.clone());
                }
            }
            let records = conditions.iter().map(|known| &known.record);
            if is_grouped {
                self.grouped.insert(kind);
                active.extend(group(
                    records.clone(),
                    records.map(|record| &record.source).collect::<BTreeSet<_>>().len(),
                ));
            } else {
                active.extend(records.cloned());
            }
        }
        (active, std::mem::take(&mut self.released))
    }

    fn keep(&mut self, record: EventRecord, until_ms: Option<u64>, now_ms: u64) -> u64 {
        let name = name(&record);
        if let Some(known) = self.kept.get_mut(&name) {
            (known.record, known.until_ms) = (record, until_ms);
            return 0;
        }
        let of_one = self.names_of(&name.0).len();
        let fullness = self.kept.len();
        let displaced = if of_one >= CONDITIONS_PER_ROUTER_MAX {
            self.oldest(Some(&name.0))
        } else if fullness >= CONDITIONS_MAX {
            // The alert of a group does not depend on one router.
            let in_group = self.kept.iter().find(|(_, known)| self.grouped.contains(kind_of(&known.record)));
            in_group.map(|(name, _)| name.clone()).or_else(|| self.oldest(None))
        } else {
            None
        };
        self.release(displaced);
        let dropped = fullness - self.kept.len();
        self.order += 1;
        self.kept
            .insert(name, Condition { record, since_ms: now_ms, until_ms, order: self.order, has_alert: false });
        dropped as u64
    }

    fn oldest(&self, source: Option<&str>) -> Option<Name> {
        let of = self.kept.iter().filter(|(name, _)| source.is_none_or(|source| name.0 == source));
        of.min_by_key(|(_, known)| known.order).map(|(name, _)| name.clone())
    }

    fn names_of(&self, source: &str) -> Vec<Name> {
        let later = self.kept.range((source.to_owned(), String::new(), String::new())..);
        later.map(|(name, _)| name).take_while(|name| name.0 == source).cloned().collect()
    }

    /// Removes conditions without resolving their alerts: they may still be active, and another controller may send the
    /// alerts. The alerts expire otherwise.
    fn release(&mut self, names: impl IntoIterator<Item = Name>) {
        let removed = names.into_iter().filter_map(|name| self.kept.remove(&name));
        self.released.extend(removed.filter(|known| known.has_alert).map(|known| known.record));
    }
}

impl Condition {
    fn end(&mut self) {
        let seen_ms = self.since_ms + millis(FIRING_MIN);
        self.until_ms = Some(self.until_ms.map_or(seen_ms, |until_ms| until_ms.min(seen_ms)));
    }
}

fn name(record: &EventRecord) -> Name {
    (record.source.clone(), record.code.clone(), record.subject.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Event, NumberedEvent, Phase};

    const FIRING_MS: u64 = millis(FIRING_MIN);
    const EVENT_MS: u64 = millis(EVENT_FIRES_FOR);
    const AWAY_MS: u64 = millis(AWAY_MAX);

    fn record(source: &str, words: &str) -> EventRecord {
        let event = Event::NotSaved { message: words.to_owned() };
        EventRecord::of(
            &NumberedEvent { number: 1, at: Duration::from_secs(1), phase: Phase::Started, event },
            7,
            source,
        )
    }

    fn active(conditions: &mut RemoteConditions, now_ms: u64) -> Vec<String> {
        conditions.take(now_ms).0.into_iter().map(|record| record.source).collect()
    }

    #[test]
    fn a_condition_is_active_until_the_router_omits_it() {
        let mut conditions = RemoteConditions::default();
        conditions.started(record("a", "full"), 0);
        conditions.replace("a", vec![record("a", "full")], 1);
        conditions.replace("b", vec![], 2);
        assert_eq!(active(&mut conditions, 100 * AWAY_MS), ["a"]);
        // The event of its start arrives late, with another message.
        conditions.started(record("a", "read only"), 100 * AWAY_MS);
        let (lasts, left) = conditions.take(200 * AWAY_MS);
        assert_eq!((lasts.len(), left), (1, vec![]));
        assert!(lasts[0].message.contains("read only"));
        conditions.replace("a", vec![], 200 * AWAY_MS);
        assert_eq!(conditions.take(200 * AWAY_MS), (vec![], vec![]), "it is over, and not left to others");
    }

    #[test]
    fn a_condition_known_from_its_start_alone_fires_like_an_event() {
        let mut conditions = RemoteConditions::default();
        conditions.started(record("a", "full"), 5);
        assert_eq!(active(&mut conditions, 4 + EVENT_MS), ["a"]);
        assert_eq!(conditions.take(5 + EVENT_MS), (vec![], vec![]));
    }

    #[test]
    fn a_short_condition_fires_for_the_shortest_time() {
        let mut conditions = RemoteConditions::default();
        conditions.started(record("a", "full"), 5);
        conditions.resolved(&record("a", "full"));
        // An empty list of conditions does not shorten the alert.
        conditions.replace("a", vec![], 6);
        assert_eq!(active(&mut conditions, 4 + FIRING_MS), ["a"]);
        assert_eq!(active(&mut conditions, 5 + FIRING_MS), [""; 0]);
        // The event of its end is enough.
        conditions.replace("a", vec![record("a", "full")], 500_000);
        conditions.resolved(&record("a", "full"));
        assert_eq!(active(&mut conditions, 499_999 + FIRING_MS), ["a"]);
        assert_eq!(active(&mut conditions, 500_000 + FIRING_MS), [""; 0]);
        // The same for a condition that was active only for a moment. It may start again.
        conditions.replace("a", vec![record("a", "full")], 1_000_000);
        conditions.replace("a", vec![], 1_000_001);
        assert_eq!(active(&mut conditions, 999_999 + FIRING_MS), ["a"]);
        conditions.replace("a", vec![record("a", "full")], 1_000_002);
        assert_eq!(active(&mut conditions, 9_000_000), ["a"]);
    }

    #[test]
    fn hands_alerts_over_as_the_table_of_states_says() {
        use RouterLocation::{Away, Elsewhere, Forgotten, Here};
        let state = |conditions: &mut RemoteConditions, now_ms| match conditions.take(now_ms) {
            (active, released) if active.is_empty() && released.len() == 1 => "released",
            (active, _) if active.is_empty() => "resolved",
            _ if conditions.away.is_empty() => "serving",
            _ => "waiting",
        };
        let columns = [(Here, 1), (Away, AWAY_MS - 1), (Away, AWAY_MS), (Elsewhere, 1), (Forgotten, 1)];
        for (from, first) in [("serving", Here), ("waiting", Away), ("released", Elsewhere)] {
            let (_, row) = include_str!("remote_conditions.rs").split_once(&format!("//! | {from}")).unwrap();
            for ((at, now_ms), next) in columns.into_iter().zip(row.split('|').skip(1)) {
                let mut conditions = RemoteConditions::default();
                conditions.replace("a", vec![record("a", "full")], 0);
                conditions.take(0);
                conditions.set_location("a", first, 0);
                conditions.set_location("a", at, now_ms);
                assert_eq!(state(&mut conditions, now_ms), next.trim(), "{from}, then {at:?} at {now_ms}");
                conditions.replace("a", vec![record("a", "full")], now_ms);
                assert_eq!(state(&mut conditions, now_ms), "serving");
            }
        }
    }

    #[test]
    fn releases_conditions_of_routers_that_left_or_are_away_for_long() {
        for at in [RouterLocation::Elsewhere, RouterLocation::Forgotten] {
            let mut conditions = RemoteConditions::default();
            conditions.replace("a", vec![record("a", "full")], 0);
            conditions.replace("b", vec![record("b", "full")], 0);
            conditions.take(0);
            conditions.set_location("a", at, 1);
            let (lasts, left) = conditions.take(1);
            assert_eq!((lasts, left), (vec![record("b", "full")], vec![record("a", "full")]), "{at:?}");
        }
        let mut conditions = RemoteConditions::default();
        conditions.replace("a", vec![record("a", "full")], 0);
        conditions.set_location("a", RouterLocation::Away, 10);
        conditions.set_location("a", RouterLocation::Away, 9 + AWAY_MS);
        assert_eq!(active(&mut conditions, 9 + AWAY_MS), ["a"]);
        // The router reconnected in between, so its time without a session starts again.
        conditions.replace("a", vec![record("a", "full")], 9 + AWAY_MS);
        conditions.set_location("a", RouterLocation::Away, 9 + AWAY_MS);
        conditions.set_location("a", RouterLocation::Away, 10 + AWAY_MS);
        assert_eq!(active(&mut conditions, 10 + AWAY_MS), ["a"]);
        conditions.set_location("a", RouterLocation::Here, 11 + AWAY_MS);
        conditions.set_location("a", RouterLocation::Away, 20 + AWAY_MS);
        assert_eq!(active(&mut conditions, 20 + AWAY_MS), ["a"]);
        conditions.set_location("a", RouterLocation::Away, 19 + 2 * AWAY_MS);
        assert_eq!(active(&mut conditions, 19 + 2 * AWAY_MS), ["a"]);
        conditions.set_location("a", RouterLocation::Away, 20 + 2 * AWAY_MS);
        assert_eq!(conditions.take(20 + 2 * AWAY_MS), (vec![], vec![record("a", "full")]));
        assert!(conditions.sources().is_empty() && conditions.away.is_empty());
    }

    #[test]
    fn limits_the_conditions_of_one_router() {
        let mut conditions = RemoteConditions::default();
        let different = |number: usize| EventRecord { code: format!("kind_{number}"), ..record("loud", "full") };
        assert_eq!(conditions.started(record("quiet", "full"), 0), 0);
        let many = 3 * CONDITIONS_PER_ROUTER_MAX;
        let dropped: u64 = (0..many).map(|number| conditions.started(different(number), 0)).sum();
        assert_eq!(dropped, (many - CONDITIONS_PER_ROUTER_MAX) as u64);
        let (lasts, _) = conditions.take(1);
        assert_eq!(lasts.len(), CONDITIONS_PER_ROUTER_MAX + 1);
        assert!(lasts.iter().all(|record| record.code != "kind_0"), "the oldest goes first");
        assert_eq!(conditions.sources(), ["loud", "quiet"]);
    }

    #[test]
    fn groups_a_condition_of_many_routers_into_one_alert() {
        let mut conditions = RemoteConditions::default();
        let stand = |conditions: &mut RemoteConditions, router: usize, lasts: bool| {
            let source = format!("router {router:05}");
            let record = if lasts { vec![record(&source, "full")] } else { Vec::new() };
            conditions.replace(&source, record, 1);
        };
        (5_000..5_000 + GROUP_ABOVE).for_each(|router| stand(&mut conditions, router, true));
        assert_eq!(conditions.take(2).0.len(), GROUP_ABOVE, "few routers have an alert each");
        (0..10_000).for_each(|router| stand(&mut conditions, router, true));
        let (lasts, left) = conditions.take(2);
        let message = &lasts[0].message;
        assert_eq!((lasts.len(), lasts[0].source.as_str(), left.len()), (1, "many routers", GROUP_ABOVE));
        assert_eq!(left[0].source, "router 05000", "the alerts that the group replaces are not resolved");
        assert!(message.starts_with("10000 routers, among them router 00000, router 00001, "), "{message}");
        (GROUP_ABOVE..10_000).for_each(|router| stand(&mut conditions, router, false));
        let later = 1 + FIRING_MS;
        assert_eq!(conditions.take(later).0.len(), 1, "the number goes up and down");
        (1..GROUP_ABOVE).for_each(|router| stand(&mut conditions, router, false));
        assert_eq!(active(&mut conditions, later), ["router 00000"]);
    }

    #[test]
    fn limits_the_conditions_of_all_routers() {
        let mut conditions = RemoteConditions::default();
        let mut dropped = 0;
        for router in 0..CONDITIONS_MAX + 10 {
            dropped += conditions.started(record(&format!("{router}"), "full"), 0);
        }
        assert_eq!((conditions.kept.len(), dropped), (CONDITIONS_MAX, 10));
        let away: Vec<_> = (0..10 * GROUP_ABOVE).map(|number| format!("gone-{number}")).collect();
        away.iter().for_each(|source| conditions.set_location(source, RouterLocation::Away, 4));
        conditions.take(5);
        assert_eq!(conditions.away.len(), 0, "none of them record of anything that is kept");
    }

    #[test]
    fn conditions_of_other_routers_displace_no_alert() {
        let known = <Kind as strum::VariantArray>::VARIANTS.iter().map(|kind| kind.as_str().to_owned());
        let codes: Vec<_> = known
            .filter(|code| code != "not_saved")
            .chain((0..200).map(|number| format!("a_{number}")))
            .collect();
        let mut conditions = RemoteConditions::default();
        conditions.replace("quiet", vec![record("quiet", "full")], 0);
        for (number, code) in codes.iter().cycle().take(CONDITIONS_MAX + 100).enumerate() {
            conditions.started(EventRecord { code: code.clone(), ..record(&format!("loud-{number}"), "full") }, 0);
            if number % 1_000 == 999 {
                let sources = active(&mut conditions, 1);
                assert!(sources.len() <= ACTIVE_MAX && sources.contains(&"quiet".to_owned()), "{number}");
            }
        }
        assert!(active(&mut conditions, 1).contains(&"quiet".to_owned()));
    }
}
