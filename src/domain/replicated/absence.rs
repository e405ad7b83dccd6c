//! For how long a router has been silent, and when the leader stores that it is gone or back.
//!
//! Operators delete routers by their silence. So every time here is one that the cluster can vouch for: a router may
//! have been silent for longer, but never for less. The caller passes in all times, in milliseconds.
//!
//! Sessions are not stored, so a controller remembers its contacts with routers only since its own start. To outlast
//! restarts, the leader stores in the log since when a router is gone. That stored time is the router's *absence time*.

/// Two readings of one contact differ by the delay of the responses, which is no reason for another log entry.
const SAME_CONTACT_MS: u64 = 5_000;

/// What the controllers know together at one moment.
#[derive(Debug, Clone, Copy)]
pub struct ContactWindow {
    now_ms: u64,
    /// For this long, the controllers together know of every session. It is 0 while a member does not report.
    complete_ms: u64,
    /// Whether the leader has had the chance to clear the stored times of routers that are back.
    trusts_stored: bool,
    /// After this much silence, a router counts as gone.
    lost_after_ms: u64,
}

/// What is known about one router.
#[derive(Debug, Clone, Copy, Default)]
pub struct LastSeen {
    /// Time since the last message that any controller remembers; `None` if no controller remembers one.
    pub heard_ms: Option<u64>,
    /// When the router's registration last changed, in milliseconds since 1970.
    pub registered_at_ms: u64,
    /// The stored time since which the router is gone, in milliseconds since 1970. It is 0 if none is stored.
    pub gone_since_ms: u64,
}

/// For how long a router has been silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// The time that the cluster can vouch for.
    pub ms: u64,
    /// Whether the last contact may have been earlier. That holds for a stored time too, once no controller remembers
    /// the contact: the leader may have stored only the time from which it could vouch.
    pub is_capped: bool,
    /// Whether a stored time was used.
    pub is_stored: bool,
}

impl ContactWindow {
    /// `members_ms` says for how long each member knows its own sessions, and has `None` for a member that does not
    /// report. `no_removal_ms` is the time since a member was last removed, which has taken its memory of sessions with
    /// it.
    pub fn new(now_ms: u64, members_ms: &[Option<u64>], no_removal_ms: u64, lost_after_ms: u64) -> Self {
        let all_report = members_ms.iter().all(Option::is_some);
        // `None` is the least value, so one member that does not report makes this 0.
        let shortest_ms = members_ms.iter().min().copied().flatten().unwrap_or(0);
        let longest_ms = members_ms.iter().max().copied().flatten().unwrap_or(0);
        Self {
            now_ms,
            complete_ms: shortest_ms.min(no_removal_ms),
            // After all controllers were off, routers that returned meanwhile need time to find them again.
            trusts_stored: all_report && longest_ms >= lost_after_ms,
            lost_after_ms,
        }
    }

    /// For how long the controllers together know of every session.
    pub const fn complete_ms(&self) -> u64 {
        self.complete_ms
    }

    /// Returns a router's silence. It counts from the stored time or from the last contact that a controller remembers,
    /// whichever is later.
    pub fn silence(&self, router: LastSeen) -> Silence {
        let contact_ms = self.contact_ms(router);
        let has_stored = self.trusts_stored && router.gone_since_ms > 0;
        let stored_ms = has_stored.then(|| self.now_ms.saturating_sub(router.gone_since_ms));
        let vouched_ms = stored_ms.unwrap_or(0).max(self.complete_ms);
        let slack_ms = if has_stored { SAME_CONTACT_MS } else { 0 };
        Silence {
            ms: contact_ms.min(vouched_ms),
            is_capped: contact_ms > vouched_ms.saturating_add(slack_ms),
            is_stored: has_stored,
        }
    }

    /// Returns the time to store for a router, or 0 to clear the stored time. Returns `None` if the stored time is
    /// right.
    pub fn next_mark(&self, router: LastSeen) -> Option<u64> {
        let is_marked = router.gone_since_ms > 0;
        let contact_at_ms = self.now_ms.saturating_sub(self.contact_ms(router));
        let was_back = contact_at_ms > router.gone_since_ms.saturating_add(SAME_CONTACT_MS)
            || self.contact_ms(router) < self.lost_after_ms;
        // A time in the future comes from a clock that has been corrected since.
        if is_marked && !was_back && router.gone_since_ms <= self.now_ms {
            return None;
        }
        let silent_ms = self.contact_ms(router).min(self.complete_ms);
        if silent_ms >= self.lost_after_ms {
            return Some(self.now_ms.saturating_sub(silent_ms));
        }
        // A return needs only one witness, so it is stored even while a member does not report.
        is_marked.then_some(0)
    }

    /// The time since the router was last heard or last registered.
    fn contact_ms(&self, router: LastSeen) -> u64 {
        let registered_ms = self.now_ms.saturating_sub(router.registered_at_ms);
        router.heard_ms.unwrap_or(u64::MAX).min(registered_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const DAY: u64 = 24 * 60 * MINUTE;
    const NOW: u64 = 100 * DAY;

    fn memory(members_ms: &[Option<u64>]) -> ContactWindow {
        ContactWindow::new(NOW, members_ms, u64::MAX, 2 * MINUTE)
    }

    fn gone_for(ms: u64) -> LastSeen {
        LastSeen {
            gone_since_ms: NOW - ms,
            ..LastSeen::default()
        }
    }

    fn heard(ms: u64, router: LastSeen) -> LastSeen {
        LastSeen {
            heard_ms: Some(ms),
            ..router
        }
    }

    #[test]
    fn the_stored_time_outlasts_a_restart_but_not_a_return() {
        let restarted = memory(&[Some(DAY), Some(0)]);
        assert_eq!(restarted.silence(gone_for(9 * DAY)).ms, 9 * DAY);
        assert_eq!(restarted.silence(heard(MINUTE, gone_for(9 * DAY))).ms, MINUTE);
        assert!(restarted.silence(gone_for(9 * DAY)).is_capped);
        assert!(!restarted.silence(heard(DAY + 1, gone_for(DAY))).is_capped);
        let registered = LastSeen {
            registered_at_ms: NOW - DAY,
            ..gone_for(9 * DAY)
        };
        assert_eq!(restarted.silence(registered).ms, DAY);
    }

    #[test]
    fn a_silence_is_capped_where_the_cluster_cannot_know() {
        let capped = |ms| Silence {
            ms,
            is_capped: true,
            is_stored: false,
        };
        assert_eq!(memory(&[Some(DAY), None]).silence(gone_for(9 * DAY)), capped(0));
        let all_restarted = memory(&[Some(MINUTE), Some(MINUTE)]);
        assert_eq!(all_restarted.silence(gone_for(9 * DAY)), capped(MINUTE));
        let after_removal = ContactWindow::new(NOW, &[Some(DAY)], MINUTE, 2 * MINUTE);
        assert_eq!(after_removal.silence(heard(DAY, LastSeen::default())), capped(MINUTE));
    }

    #[test]
    fn marks_a_router_once_and_only_while_all_report() {
        let (all, some) = (memory(&[Some(DAY), Some(DAY)]), memory(&[Some(DAY), None]));
        assert_eq!(all.next_mark(heard(2 * MINUTE - 1, LastSeen::default())), None);
        assert_eq!(
            all.next_mark(heard(2 * MINUTE, LastSeen::default())),
            Some(NOW - 2 * MINUTE)
        );
        assert_eq!(some.next_mark(heard(DAY, LastSeen::default())), None);
        assert_eq!(all.next_mark(heard(DAY - 1_000, gone_for(DAY))), None);
        assert_eq!(some.next_mark(gone_for(DAY)), None);
    }

    #[test]
    fn the_time_in_which_the_cluster_was_off_does_not_count() {
        let returned = memory(&[Some(3 * MINUTE), Some(4 * MINUTE)]);
        assert_eq!(returned.next_mark(LastSeen::default()), Some(NOW - 3 * MINUTE));
    }

    #[test]
    fn a_return_or_a_corrected_clock_replaces_the_mark() {
        let (all, some) = (memory(&[Some(DAY), Some(DAY)]), memory(&[Some(DAY), None]));
        assert_eq!(some.next_mark(heard(0, gone_for(DAY))), Some(0));
        assert_eq!(some.next_mark(heard(9 * MINUTE, gone_for(DAY))), Some(0));
        assert_eq!(all.next_mark(heard(9 * MINUTE, gone_for(DAY))), Some(NOW - 9 * MINUTE));
        let future = LastSeen {
            gone_since_ms: NOW + DAY,
            ..LastSeen::default()
        };
        assert_eq!(all.next_mark(future), Some(NOW - DAY));
    }
}
