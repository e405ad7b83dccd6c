//! Rate limits with a burst and a steady rate, for one caller or for many keys.
//!
//! A [`Bucket`] stores only the time at which it is full again. A [`KeyedLimiter`] keeps a bounded number of buckets
//! and evicts those that are closest to full, because that loses the least. The caller passes in milliseconds of any
//! clock that does not go back.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::Hash;

/// A burst and a steady rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// Permits in a full bucket.
    pub burst: u32,
    /// Milliseconds until one more permit is available.
    pub every_ms: u64,
}

impl Rate {
    /// How long an empty bucket takes to become full.
    fn refill_time_ms(self) -> u64 {
        self.every_ms.saturating_mul(self.burst.into())
    }
}

/// The rate limit is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimited {
    /// Milliseconds until a permit is available.
    pub retry_after_ms: u64,
}

/// A token bucket. A new one is full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bucket {
    full_at_ms: u64,
}

impl Bucket {
    /// Takes one permit.
    ///
    /// # Errors
    /// Returns [`RateLimited`] if none is left; the bucket does not change then.
    pub fn take(&mut self, rate: Rate, now_ms: u64) -> Result<(), RateLimited> {
        let full_at_ms = self.full_at_ms.max(now_ms).saturating_add(rate.every_ms);
        let latest_ms = now_ms.saturating_add(rate.refill_time_ms());
        if full_at_ms > latest_ms {
            return Err(RateLimited {
                retry_after_ms: full_at_ms - latest_ms,
            });
        }
        self.full_at_ms = full_at_ms;
        Ok(())
    }

    /// Returns a permit that was not needed.
    pub fn give_back(&mut self, rate: Rate) {
        self.full_at_ms = self.full_at_ms.saturating_sub(rate.every_ms);
    }
}

/// A bucket for each key. Keys without a stored bucket have a full one.
#[derive(Debug, Clone)]
pub struct KeyedLimiter<K> {
    rate: Rate,
    kept_max: usize,
    buckets: HashMap<K, Bucket>,
}

impl<K: Eq + Hash + Clone> KeyedLimiter<K> {
    /// `kept_max` is the number of stored buckets, at least 1.
    pub fn new(rate: Rate, kept_max: usize) -> Self {
        Self {
            rate,
            kept_max,
            buckets: HashMap::new(),
        }
    }

    /// Takes one permit of a key.
    ///
    /// # Errors
    /// Returns [`RateLimited`] if none is left; the bucket does not change then.
    pub fn take(&mut self, key: &K, now_ms: u64) -> Result<(), RateLimited> {
        if let Some(bucket) = self.buckets.get_mut(key) {
            return bucket.take(self.rate, now_ms);
        }
        let mut bucket = Bucket::default();
        bucket.take(self.rate, now_ms)?;
        if self.buckets.len() >= self.kept_max {
            self.evict(now_ms);
        }
        self.buckets.insert(key.clone(), bucket);
        Ok(())
    }

    /// Returns a permit that was not needed.
    pub fn give_back(&mut self, key: &K) {
        if let Some(bucket) = self.buckets.get_mut(key) {
            bucket.give_back(self.rate);
        }
    }

    /// Number of stored buckets.
    pub fn kept(&self) -> usize {
        self.buckets.len()
    }

    /// Removes all full buckets, which are the same as missing ones. Then it removes the fullest of the others, until
    /// an eighth of the places is free. It frees that many at once because it has to look at each bucket.
    fn evict(&mut self, now_ms: u64) {
        self.buckets.retain(|_, bucket| bucket.full_at_ms > now_ms);
        let excess = self
            .buckets
            .len()
            .saturating_sub(self.kept_max - self.kept_max.div_ceil(8));
        if excess == 0 {
            return;
        }
        let mut times: Vec<u64> = self.buckets.values().map(|bucket| bucket.full_at_ms).collect();
        let (earlier, cutoff_ms, _) = times.select_nth_unstable(excess - 1);
        let cutoff_ms = *cutoff_ms;
        // Of the buckets that are full exactly at the cutoff, only as many are removed as are still needed.
        let mut ties = excess - earlier.iter().filter(|time| **time < cutoff_ms).count();
        self.buckets
            .retain(|_, bucket| match bucket.full_at_ms.cmp(&cutoff_ms) {
                Ordering::Less => false,
                Ordering::Equal if ties > 0 => {
                    ties -= 1;
                    false
                }
                _ => true,
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        burst: 3,
        every_ms: 500,
    };

    #[test]
    fn allows_a_burst_and_then_the_steady_rate() {
        let mut bucket = Bucket::default();
        for _ in 0..3 {
            assert_eq!(bucket.take(RATE, 10_000), Ok(()));
        }
        assert_eq!(bucket.take(RATE, 10_000), Err(RateLimited { retry_after_ms: 500 }));
        assert_eq!(bucket.take(RATE, 10_499), Err(RateLimited { retry_after_ms: 1 }));
        assert_eq!(bucket.take(RATE, 10_500), Ok(()));
        assert_eq!(bucket.take(RATE, 10_500), Err(RateLimited { retry_after_ms: 500 }));
        // After a long pause the bucket is full, but holds no more than the burst.
        for _ in 0..3 {
            assert_eq!(bucket.take(RATE, 99_000), Ok(()));
        }
        assert!(bucket.take(RATE, 99_000).is_err());
        bucket.give_back(RATE);
        assert_eq!(bucket.take(RATE, 99_000), Ok(()));
        assert!(bucket.take(RATE, 99_000).is_err());
    }

    #[test]
    fn keys_are_independent_and_their_number_is_bounded() {
        let mut buckets = KeyedLimiter::new(RATE, 2);
        for _ in 0..3 {
            buckets.take(&"a", 0).unwrap();
        }
        assert!(buckets.take(&"a", 0).is_err());
        buckets.take(&"b", 0).unwrap();
        buckets.take(&"b", 0).unwrap();
        // A third key evicts the bucket that is closest to full, not the exhausted one.
        buckets.take(&"c", 0).unwrap();
        assert_eq!(buckets.kept(), 2);
        assert!(buckets.take(&"a", 0).is_err());
        buckets.give_back(&"a");
        buckets.give_back(&"unknown");
        assert!(buckets.take(&"a", 0).is_ok());
        assert_eq!(buckets.kept(), 2);
    }

    #[test]
    fn full_buckets_leave_first_and_then_an_eighth() {
        let mut buckets = KeyedLimiter::new(RATE, 16);
        (0..16).for_each(|key| buckets.take(&key, if key < 10 { 0 } else { 500 }).unwrap());
        buckets.take(&16, 500).unwrap();
        assert_eq!(buckets.kept(), 7, "ten were full again");
        (20..29).for_each(|key| buckets.take(&key, 500).unwrap());
        buckets.take(&10, 500).unwrap();
        buckets.take(&30, 500).unwrap();
        assert_eq!(buckets.kept(), 15);
        assert!(buckets.buckets.contains_key(&10), "it is the emptiest");
    }

    #[test]
    fn largest_time_does_not_overflow() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(RATE, u64::MAX), Ok(()));
    }

    #[test]
    fn evicts_exactly_an_eighth_whatever_the_ties() {
        for earliest in 0..6 {
            let mut buckets = KeyedLimiter::new(RATE, 32);
            (0..=32).for_each(|key| buckets.take(&key, u64::from(key >= earliest)).unwrap());
            assert_eq!(buckets.kept(), 29, "{earliest} buckets are fuller than the others");
        }
        let mut single = KeyedLimiter::new(RATE, 1);
        (0..2).for_each(|key| single.take(&key, 0).unwrap());
        assert_eq!(single.kept(), 1);
    }
}
