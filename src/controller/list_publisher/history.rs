//! The latest committed lists, and how long the routers of this controller took to acknowledge each.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use serde::Serialize;

use pilothouse_domain::controller_list::{Catalog, ControllerList, ListVersion};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;

const LISTS_KEPT_MAX: usize = 12;
/// The upper bounds of the buckets in which acknowledgements are counted by their delay.
const SPREAD_STEPS_MS: [u64; 7] = [10, 30, 100, 300, 1_000, 3_000, u64::MAX];

/// A list, as the HTTP API shows it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct CommittedList {
    pub(crate) version: ListVersion,
    /// Term of its membership entry.
    term: u64,
    controllers: Vec<ControllerId>,
    voters: BTreeSet<ControllerId>,
    /// What it changes about the services; empty for the first list since the start.
    pub(crate) changes: String,
    /// Its services with their servers, to compare them with those of the next list. It is emptied when that list
    /// arrives.
    #[serde(skip)]
    catalog: Catalog,
    /// When this process applied it, in milliseconds since 1970.
    at_ms: u64,
    /// Time from then to the last acknowledgement so far; `None` before the first.
    pub(crate) converged_ms: Option<u64>,
    /// For each bucket of `SPREAD_STEPS_MS`, its upper bound and the number of acknowledgements in it.
    spread: [(u64, u32); SPREAD_STEPS_MS.len()],
    /// The same moment as `at_ms`, on the monotonic clock.
    #[serde(skip)]
    pub(crate) at: Instant,
    /// Since when no controller has left the list, as far as this process knows.
    #[serde(skip)]
    pub(crate) no_removal_since: Instant,
}

/// The latest committed lists, newest first.
#[derive(Debug, Default)]
pub(super) struct ListHistory(pub(super) VecDeque<CommittedList>);

impl ListHistory {
    /// Adds a list that this controller has just applied, unless it is no newer than the newest one here.
    pub(super) fn committed(&mut self, list: &ControllerList) {
        if self.0.front().is_some_and(|newest| newest.version >= list.version()) {
            return;
        }
        let catalog = Catalog::of(list);
        // Only the newest list needs its catalog.
        let before = self.0.front_mut().map(|before| std::mem::take(&mut before.catalog));
        let controllers: Vec<_> = list.controllers().iter().map(|controller| controller.id).collect();
        let unshrunk = self
            .0
            .front()
            .filter(|before| before.controllers.iter().all(|id| controllers.contains(id)));
        let no_removal_since = unshrunk.map(|before| before.no_removal_since);
        self.0.push_front(CommittedList {
            no_removal_since: no_removal_since.unwrap_or_else(Instant::now),
            changes: before.map(|before| catalog.changes_since(&before)).unwrap_or_default(),
            catalog,
            version: list.version(),
            term: list.term(),
            controllers,
            voters: list.voters(),
            at_ms: millis(since_1970()),
            converged_ms: None,
            spread: SPREAD_STEPS_MS.map(|end_ms| (end_ms, 0)),
            at: Instant::now(),
        });
        self.0.truncate(LISTS_KEPT_MAX);
    }

    /// Counts an acknowledgement, and returns the time since the list's commit. A session that was `opened` after the
    /// commit says nothing about how fast the list spread, and does not count.
    pub(super) fn acknowledged(&mut self, version: ListVersion, opened: Instant) -> Option<Duration> {
        let list = self
            .0
            .iter_mut()
            .find(|list| list.version == version && opened < list.at)?;
        let took = list.at.elapsed();
        list.converged_ms = Some(millis(took));
        let (_, count) = list.spread.iter_mut().find(|(end_ms, _)| millis(took) <= *end_ms)?;
        *count = count.saturating_add(1);
        Some(took)
    }
}
