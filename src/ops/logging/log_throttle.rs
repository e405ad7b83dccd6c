//! Limits how often a log line that remote peers can trigger is written.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use pilothouse_domain::timing::millis;

/// Interval between two lines.
const EVERY_MS: u64 = 60_000;
/// Origin of the timestamps. The wall clock would not do, because it can go back.
static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Allows one log line per minute.
#[derive(Debug, Default)]
pub struct LogThrottle {
    /// When the last line was allowed; 0 if none was yet.
    last_ms: AtomicU64,
}

impl LogThrottle {
    /// Allows the first line.
    pub const fn new() -> Self {
        Self {
            last_ms: AtomicU64::new(0),
        }
    }

    /// Whether the line may be written now. If so, the next minute begins.
    pub fn allow(&self) -> bool {
        self.allow_at(now_ms())
    }

    fn allow_at(&self, now_ms: u64) -> bool {
        let last = self.last_ms.load(Ordering::Relaxed);
        (last == 0 || now_ms.saturating_sub(last) >= EVERY_MS)
            && self
                .last_ms
                .compare_exchange(last, now_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}

/// Allows one log line per minute of each kind, and counts the others.
#[derive(Debug, Default)]
pub struct KeyedLogThrottle {
    /// For each kind, its throttle and the number of lines that were left out since the last one that was allowed.
    kinds: Mutex<BTreeMap<&'static str, (LogThrottle, u64)>>,
}

impl KeyedLogThrottle {
    /// Allows the first line of each kind.
    pub const fn new() -> Self {
        Self {
            kinds: Mutex::new(BTreeMap::new()),
        }
    }

    /// If the line may be written now, returns how many lines it stands for: itself, and those left out before it.
    pub fn allow(&self, kind: &'static str) -> Option<u64> {
        self.allow_at(kind, now_ms())
    }

    fn allow_at(&self, kind: &'static str, now_ms: u64) -> Option<u64> {
        let mut kinds = self.kinds.lock();
        let (throttle, count) = kinds.entry(kind).or_default();
        *count += 1;
        throttle.allow_at(now_ms).then(|| std::mem::take(count))
    }
}

/// The time since [`BEGAN`]. It is never 0, which stands for no line.
fn now_ms() -> u64 {
    millis(BEGAN.elapsed()).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_line_per_minute() {
        let seldom = LogThrottle::new();
        let said = [1, 2, 60_000, 60_001, 60_002, 200_000].map(|now_ms| seldom.allow_at(now_ms));
        assert_eq!(said, [true, false, false, true, false, true]);
    }

    #[test]
    fn limits_and_counts_each_kind_separately() {
        let throttle = KeyedLogThrottle::new();
        let counts =
            [("a", 1), ("a", 2), ("b", 3), ("a", 4), ("a", 60_001)].map(|(kind, ms)| throttle.allow_at(kind, ms));
        assert_eq!(counts, [Some(1), None, Some(1), None, Some(3)]);
    }
}
