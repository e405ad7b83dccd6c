//! A histogram of durations.

use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// Counts durations in buckets that double from 0.1 ms to 13 s. Clones share them.
#[derive(Debug, Clone)]
pub struct Latency(Histogram);

impl Default for Latency {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(0.000_1, 2.0, 18)))
    }
}

impl Latency {
    pub fn record(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }

    /// Registers it as `NAME_seconds`.
    pub fn register(&self, registry: &mut Registry, name: &str, help: &str) {
        registry.register_with_unit(name, help, Unit::Seconds, self.0.clone());
    }
}
