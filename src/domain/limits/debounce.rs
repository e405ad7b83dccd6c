//! Debounces a condition: it becomes active after it was present for a while, and inactive after it was absent for a
//! while.
//!
//! The caller passes in the time since any fixed moment.

use std::time::Duration;

/// How long a condition must be present or absent before its state changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DebounceDelays {
    /// Time until a present condition becomes active.
    pub begins_after: Duration,
    /// Time until an absent condition becomes inactive.
    pub ends_after: Duration,
}

/// The state of one condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Debounce {
    /// When the condition was first present. An absence shorter than `ends_after` does not reset it.
    present_since: Option<Duration>,
    /// When the current absence began.
    absent_since: Option<Duration>,
    lasts: bool,
}

impl Debounce {
    /// A condition that is already active.
    pub fn lasting() -> Self {
        Self {
            present_since: Some(Duration::ZERO),
            absent_since: None,
            lasts: true,
        }
    }

    /// Whether the condition is active.
    pub const fn lasts(&self) -> bool {
        self.lasts
    }

    /// Records an observation, and returns whether the condition is active now.
    pub fn look(&mut self, present: bool, now: Duration, bounds: DebounceDelays) -> bool {
        if present {
            self.absent_since = None;
            let since = *self.present_since.get_or_insert(now);
            self.lasts = self.lasts || now.saturating_sub(since) >= bounds.begins_after;
        } else {
            let since = *self.absent_since.get_or_insert(now);
            if now.saturating_sub(since) >= bounds.ends_after {
                *self = Self::default();
            }
        }
        self.lasts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: DebounceDelays = DebounceDelays {
        begins_after: Duration::from_secs(60),
        ends_after: Duration::from_secs(10),
    };

    /// The result of each observation, given as a second and whether the condition was present.
    fn looks(debounce: &mut Debounce, looks: &[(u64, bool)]) -> Vec<bool> {
        looks
            .iter()
            .map(|(second, present)| debounce.look(*present, Duration::from_secs(*second), BOUNDS))
            .collect()
    }

    #[test]
    fn condition_changes_only_after_its_delays() {
        let mut debounce = Debounce::default();
        assert_eq!(
            looks(&mut debounce, &[(0, true), (59, true), (60, true)]),
            [false, false, true]
        );
        assert_eq!(
            looks(&mut debounce, &[(61, false), (70, false), (71, false)]),
            [true, true, false]
        );
        assert_eq!(
            looks(&mut debounce, &[(72, true), (131, true), (132, true)]),
            [false, false, true]
        );
    }

    #[test]
    fn flickering_condition_stays_active() {
        let mut debounce = Debounce::default();
        let flickers = [
            (0, true),
            (30, false),
            (39, true),
            (58, false),
            (60, true),
            (65, false),
            (74, true),
        ];
        assert_eq!(
            looks(&mut debounce, &flickers),
            [false, false, false, false, true, true, true]
        );
        assert!(Debounce::lasting().look(false, Duration::ZERO, BOUNDS));
    }

    #[test]
    fn new_condition_is_inactive_unless_it_is_resumed() {
        assert!(Debounce::lasting().lasts() && !Debounce::default().lasts());
    }
}
