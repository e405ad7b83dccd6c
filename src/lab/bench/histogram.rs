//! Latencies in buckets that grow with the value, so that a long measurement needs little memory.

use std::collections::BTreeMap;
use std::time::Duration;

/// Leading bits of a latency in microseconds that its bucket keeps. With 7 bits, a bucket is less than 2 % wide.
const KEPT_BITS: u32 = 7;

#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// Counts by the lower end of the bucket, in microseconds.
    buckets: BTreeMap<u64, u64>,
    count: u64,
    max: Duration,
}

impl Histogram {
    pub(super) fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let cut = (u64::BITS - micros.leading_zeros()).saturating_sub(KEPT_BITS);
        *self.buckets.entry((micros >> cut) << cut).or_default() += 1;
        self.count += 1;
        self.max = self.max.max(latency);
    }

    pub(super) const fn count(&self) -> u64 {
        self.count
    }

    pub(super) const fn max(&self) -> Duration {
        self.max
    }

    /// The latency that `percent` percent of the recorded latencies do not exceed, rounded down to the lower end of its
    /// bucket. It is zero if nothing was recorded.
    pub(super) fn percentile(&self, percent: u64) -> Duration {
        let rank = (self.count * percent).div_ceil(100);
        let mut seen = 0;
        for (micros, count) in &self.buckets {
            seen += count;
            if seen >= rank {
                return Duration::from_micros(*micros);
            }
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_accurate_to_two_percent() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(99), Duration::ZERO);
        (1..=100_000).for_each(|micros| histogram.record(Duration::from_micros(micros)));
        for (percent, exact) in [(1, 1_000), (50, 50_000), (99, 99_000), (100, 100_000)] {
            let found = histogram.percentile(percent).as_micros();
            assert!(
                (exact * 98 / 100..=exact).contains(&found),
                "{percent} %: {found} instead of {exact}"
            );
        }
        assert_eq!(
            (histogram.count(), histogram.max()),
            (100_000, Duration::from_millis(100))
        );
        assert!(histogram.buckets.len() < 1_000, "{}", histogram.buckets.len());
    }

    #[test]
    fn longest_latency_does_not_overflow() {
        let mut histogram = Histogram::default();
        histogram.record(Duration::MAX);
        assert_eq!((histogram.count(), histogram.max()), (1, Duration::MAX));
    }
}
