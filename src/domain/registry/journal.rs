//! Remembers which routers the newest log entries have changed. It keeps no values: a consumer gets the current record
//! of each of these routers.

use std::collections::VecDeque;

use crate::identity::ids::RouterId;
use crate::replicated::command::{Change, Outcome, REGISTRATIONS_PER_ENTRY_MAX, RegistrationEffect};

/// Most changes that a controller remembers, which take about 4 MiB. A consumer that is further behind gets all routers.
pub const JOURNAL_CHANGES_MAX: usize = 65_536;
/// Most routers in one message. A page holds whole log entries, and stays below 4 MiB with the longest labels.
pub const CHANGES_PER_PAGE_MAX: usize = REGISTRATIONS_PER_ENTRY_MAX;

#[derive(Debug, Clone)]
pub struct RouterJournal {
    /// Each changed router with the index of its log entry, oldest first.
    changes: VecDeque<(u64, RouterId)>,
    /// No change after this log index is missing.
    complete_after: u64,
}

/// The changes of some consecutive log entries.
#[derive(Debug, PartialEq, Eq)]
pub struct JournalPage<'a> {
    /// Sorted, and without repetitions.
    pub routers: Vec<&'a RouterId>,
    /// The next page follows this log index; `None` if this page has the newest change.
    pub next_after: Option<u64>,
}

impl RouterJournal {
    /// An empty journal for a state that has applied this log index.
    pub const fn starting_after(index: u64) -> Self {
        Self {
            changes: VecDeque::new(),
            complete_after: index,
        }
    }

    /// A consumer whose cursor is before this log index has missed something.
    pub fn newest(&self) -> u64 {
        self.changes.back().map_or(self.complete_after, |(index, _)| *index)
    }

    /// Notes the routers whose record or ban an applied entry has changed. `lifted_ban` says whether the entry has
    /// ended a ban, which the outcome of a redeemed token does not show.
    pub fn record(&mut self, index: u64, change: &Change, outcome: &Outcome, lifted_ban: bool) {
        match (change, outcome) {
            (Change::Register(registrations), Outcome::Registered(effects)) => {
                for (registration, effect) in registrations.iter().zip(effects) {
                    if matches!(effect, Ok(RegistrationEffect::New | RegistrationEffect::Updated)) {
                        self.push(index, &registration.router);
                    }
                }
            }
            (Change::Forget(router), Outcome::Forgotten { existed: true })
            | (Change::Ban(router), Outcome::Banned { .. })
            | (Change::Allow(router), Outcome::Allowed { existed: true }) => self.push(index, router),
            (Change::RedeemToken(redemption), _) if lifted_ban => self.push(index, &redemption.subject),
            // It may have changed the times in every record.
            (Change::ResetTime { .. }, Outcome::TimeReset { .. }) => *self = Self::starting_after(index),
            _ => {}
        }
    }

    fn push(&mut self, index: u64, router: &RouterId) {
        if self.changes.len() == JOURNAL_CHANGES_MAX
            && let Some((evicted, _)) = self.changes.pop_front()
        {
            self.complete_after = evicted;
        }
        self.changes.push_back((index, router.clone()));
    }

    /// The first changes after a log index; `None` if some of them are no longer known.
    pub fn page_after(&self, index: u64) -> Option<JournalPage<'_>> {
        if index < self.complete_after {
            return None;
        }
        let start = self.position_after(index);
        // The page ends before the first log entry that does not fit, but has at least one.
        let next_after = self.changes.get(start + CHANGES_PER_PAGE_MAX).map(|(beyond, _)| {
            let (first, _) = self.changes[start];
            first.max(beyond - 1)
        });
        let end = next_after.map_or(self.changes.len(), |last| self.position_after(last));
        let mut routers = Vec::from_iter(self.changes.range(start..end).map(|(_, router)| router));
        routers.sort_unstable();
        routers.dedup();
        Some(JournalPage { routers, next_after })
    }

    fn position_after(&self, index: u64) -> usize {
        self.changes.partition_point(|(changed_at, _)| *changed_at <= index)
    }
}

#[cfg(test)]
mod tests;
