//! What the clients of a measurement share: its end, and their results.
//!
//! A client is a task that repeats the measured operation with simulated routers. It reports each result here.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::histogram::Histogram;
use crate::demo::stop::StopSignals;
use pilothouse_console::output::progress::Progress;
use pilothouse_domain::text::excerpt;

const SHOW_EVERY: Duration = Duration::from_millis(500);
/// Longest reason of a failure, in characters.
const REASON_CHARS_MAX: usize = 200;
/// Most different reasons that are counted; a faulty controller could state a new one each time.
const REASONS_MAX: usize = 50;

#[derive(Debug, Default)]
pub(super) struct Load {
    /// Cancelled when the clients have to end.
    pub(super) stop: CancellationToken,
    measured: Mutex<Measurement>,
}

#[derive(Debug, Default)]
pub(super) struct Measurement {
    pub(super) latencies: Histogram,
    /// Number of failures by reason.
    pub(super) failures: BTreeMap<String, u64>,
    /// Longest time without a success.
    pub(super) longest_gap: Duration,
    last_success: Option<Instant>,
}

impl Measurement {
    /// Raises `longest_gap` if the time since the last success is longer.
    fn measure_gap(&mut self) {
        let gap = self.last_success.map_or(Duration::ZERO, |last| last.elapsed());
        self.longest_gap = self.longest_gap.max(gap);
    }
}

impl Load {
    pub(super) fn succeeded(&self, latency: Duration) {
        let mut measured = self.measured.lock();
        measured.latencies.record(latency);
        measured.measure_gap();
        measured.last_success = Some(Instant::now());
    }

    pub(super) fn failed(&self, reason: &str) {
        let failures = &mut self.measured.lock().failures;
        let mut reason = excerpt(reason, REASON_CHARS_MAX);
        if failures.len() >= REASONS_MAX && !failures.contains_key(&reason) {
            "other reasons".clone_into(&mut reason);
        }
        *failures.entry(reason).or_default() += 1;
    }

    /// Measures until all clients are done, `lasting` has passed, or a signal arrives. It then tells the clients to
    /// stop, and waits for them. Returns the results, and the duration without that last wait.
    pub(super) async fn run(
        &self,
        mut clients: JoinSet<()>,
        lasting: Duration,
        signals: &mut StopSignals,
        progress: &Progress,
    ) -> (Measurement, Duration) {
        let began = Instant::now();
        // The time before the first success counts too.
        self.measured.lock().last_success.get_or_insert(began);
        tokio::select! {
            () = ended(&mut clients) => {}
            () = sleep(lasting) => {}
            () = signals.next() => {}
            () = self.show(progress) => {}
        }
        let took = began.elapsed();
        self.stop.cancel();
        self.measured.lock().measure_gap();
        // A write that is not acknowledged yet may still register its router, which has to be deleted later.
        // Another signal ends this wait.
        tokio::select! {
            () = ended(&mut clients) => {}
            () = signals.next() => {}
        }
        (std::mem::take(&mut *self.measured.lock()), took)
    }

    /// Keeps the progress line up to date. It does not return.
    async fn show(&self, progress: &Progress) {
        let mut ticks = interval(SHOW_EVERY);
        loop {
            ticks.tick().await;
            let (done, failed) = {
                let measured = self.measured.lock();
                (measured.latencies.count(), measured.failures.values().sum::<u64>())
            };
            progress.so_far(format!("{done} operations, {failed} failures"));
        }
    }
}

async fn ended(clients: &mut JoinSet<()>) {
    while clients.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_reasons_is_limited() {
        let load = Load::default();
        (0..REASONS_MAX * 2).for_each(|number| load.failed(&number.to_string()));
        let measured = load.measured.lock();
        assert_eq!(measured.failures.len(), REASONS_MAX + 1);
        assert_eq!(measured.failures["other reasons"], REASONS_MAX as u64);
    }
}
