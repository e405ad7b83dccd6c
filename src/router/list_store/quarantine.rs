//! Names the files that are set aside because they were unusable or replaced, and decides which of them are kept.
//! Nothing here does I/O.

/// Number of the oldest set-aside files that are kept for each file. They show how a problem began.
pub(super) const KEPT_FIRST: usize = 3;
/// Number of the newest set-aside files that are kept for each file. They show the current problem.
pub(super) const KEPT_NEWEST: usize = 5;

/// Why a file was set aside. Determines the infix between its former name and the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quarantine {
    /// It was unusable.
    Rejected,
    /// `pilothouse router trust` replaced it.
    Replaced,
}

impl Quarantine {
    const fn infix(self) -> &'static str {
        match self {
            Self::Rejected => ".rejected-",
            Self::Replaced => ".replaced-",
        }
    }

    /// The new name for `file`, which sorts after all earlier ones. If there are several in one millisecond, or the
    /// clock went back, the time in the name is ahead of the clock.
    pub(super) fn name(self, file: &str, at_ms: u64, taken: &[String]) -> String {
        let latest = taken.iter().filter_map(|name| self.time(file, name)).max();
        let at_ms = latest.map_or(at_ms, |latest| at_ms.max(latest.saturating_add(1)));
        format!("{file}{}{at_ms:013}", self.infix())
    }

    /// The time in a file's name; `None` if it is not a set-aside version of `file`.
    fn time(self, file: &str, name: &str) -> Option<u64> {
        name.strip_prefix(file)?.strip_prefix(self.infix())?.parse().ok()
    }

    /// The set-aside versions of `file` that exceed the limits and are to be removed.
    pub(super) fn superfluous(self, file: &str, names: &[String]) -> Vec<String> {
        let mut ours: Vec<_> = names
            .iter()
            .filter_map(|name| Some((self.time(file, name)?, name)))
            .collect();
        ours.sort_unstable();
        let middle = KEPT_FIRST..ours.len().saturating_sub(KEPT_NEWEST).max(KEPT_FIRST);
        ours.get(middle)
            .unwrap_or_default()
            .iter()
            .map(|(_, name)| (*name).clone())
            .collect()
    }
}

/// Whether a file with this name was set aside.
pub(super) fn is_set_aside(name: &str) -> bool {
    [Quarantine::Rejected, Quarantine::Replaced]
        .iter()
        .any(|reason| name.contains(reason.infix()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_three_oldest_and_the_five_newest_files() {
        let names: Vec<_> = (1..=12)
            .map(|at| format!("list.current.rejected-{:013}", at * 7))
            .collect();
        let superfluous = Quarantine::Rejected.superfluous("list.current", &names);
        assert_eq!(superfluous, names[3..7]);
        assert!(Quarantine::Rejected.superfluous("list.current", &names[..8]).is_empty());
        assert!(Quarantine::Rejected.superfluous("list.current", &names[..2]).is_empty());
        assert!(Quarantine::Rejected.superfluous("list.previous", &names).is_empty());
        assert!(Quarantine::Replaced.superfluous("list.current", &names).is_empty());
    }

    #[test]
    fn newest_file_sorts_last_even_if_the_clock_went_back() {
        let names: Vec<_> = (10..=14).map(|at| format!("floor.rejected-{at:013}")).collect();
        assert_eq!(
            Quarantine::Rejected.name("floor", 8, &names),
            "floor.rejected-0000000000015"
        );
        assert_eq!(
            Quarantine::Rejected.name("floor", 20, &names),
            "floor.rejected-0000000000020"
        );
        assert_eq!(
            Quarantine::Replaced.name("floor", 8, &names),
            "floor.replaced-0000000000008"
        );
    }

    #[test]
    fn two_at_the_same_time_get_two_names() {
        let first = Quarantine::Rejected.name("floor", 5, &[]);
        assert_eq!(first, "floor.rejected-0000000000005");
        assert_eq!(
            Quarantine::Rejected.name("floor", 5, &[first]),
            "floor.rejected-0000000000006"
        );
        assert!(is_set_aside("floor.rejected-0000000000005") && !is_set_aside("floor"));
    }
}
