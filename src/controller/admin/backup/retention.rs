//! Decides which backups are deleted. Nothing here does I/O.
//!
//! Time is cut into intervals of `backup.every_s`, which are days by default. A backup is *redundant* if a later one has
//! the same interval. Redundant backups go first, so that a burst of changes costs no earlier day.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Up to this many of the newest backups are kept even if they are redundant, so that a mistake does not at once replace
/// the backup from just before it.
const RECENT_MAX: usize = 4;

/// The index of the backup to delete next, among these ascending times; `None` if all stay. The last backups of `keep`
/// intervals stay, and the recent ones in addition.
pub(super) fn surplus(times: &[SystemTime], now: SystemTime, keep: usize, every: Duration) -> Option<usize> {
    if times.len() <= keep {
        return None;
    }
    // A backup with a later time was saved before the clock was set back.
    if let Some(index) = times.iter().position(|at| *at > now) {
        return Some(index);
    }
    let recent = (keep / 3).clamp(1, RECENT_MAX);
    let redundant = redundant(times, every);
    match redundant.first() {
        Some(&index) if index < times.len() - recent => Some(index),
        _ => (times.len() - redundant.len() > keep).then_some(0),
    }
}

/// The indexes of the backups that may make room for a new one, the least valuable first. The newest is never among
/// them, because the new backup may fail. Earlier intervals are given up only if backups are what `fills_the_disk`.
pub(super) fn expendable(times: &[SystemTime], every: Duration, fills_the_disk: bool) -> Vec<usize> {
    let mut order = redundant(times, every);
    if fills_the_disk {
        let others = (0..times.len().saturating_sub(1)).filter(|index| !order.contains(index));
        order.extend(Vec::from_iter(others));
    }
    order
}

fn redundant(times: &[SystemTime], every: Duration) -> Vec<usize> {
    let interval = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / every.as_secs();
    let with_successor = 0..times.len().saturating_sub(1);
    Vec::from_iter(with_successor.filter(|&index| interval(times[index]) == interval(times[index + 1])))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const DAY: Duration = Duration::from_secs(86_400);

    /// The hours of the backups that are left after one was saved at each of these hours.
    fn kept(hours: impl IntoIterator<Item = u32>, keep: usize) -> Vec<u32> {
        let mut all = Vec::new();
        for hour in hours {
            all.push(hour);
            all.sort_unstable();
            while let Some(index) = surplus(&times(&all), UNIX_EPOCH + HOUR * hour, keep, DAY) {
                all.remove(index);
            }
        }
        all
    }

    fn times(hours: &[u32]) -> Vec<SystemTime> {
        Vec::from_iter(hours.iter().map(|hour| UNIX_EPOCH + HOUR * *hour))
    }

    #[test]
    fn burst_of_changes_deletes_no_earlier_day() {
        let days = |range: std::ops::Range<u32>| range.map(|day| day * 24);
        let left = kept(days(0..20).chain(480..500), 14);
        assert_eq!(left, Vec::from_iter(days(7..20).chain(496..500)));
    }

    #[test]
    fn busy_day_shrinks_to_its_last_backup_on_the_following_days() {
        assert_eq!(kept([0, 1, 2, 3, 24, 48, 72, 96, 120], 6), [3, 24, 48, 72, 96, 120]);
        assert_eq!(kept([0, 1, 2, 3], 6), [0, 1, 2, 3], "there is room for all");
        assert_eq!(kept([0, 1, 24, 25], 1), [25]);
    }

    #[test]
    fn keeps_a_new_backup_after_the_clock_was_set_back() {
        assert_eq!(kept([192, 216, 24], 2), [24, 216]);
    }

    #[test]
    fn earlier_days_make_room_only_if_backups_fill_the_disk() {
        let saved = times(&[0, 24, 25, 48, 49]);
        assert_eq!(expendable(&saved, DAY, false), [1, 3]);
        assert_eq!(expendable(&saved, DAY, true), [1, 3, 0, 2]);
        assert_eq!(expendable(&saved[..1], DAY, true), [0; 0]);
    }
}
