//! Waiting, which takes no real time in a simulation.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

/// How long the cluster may take for anything once all faults have ended. The slowest way back of a router begins
/// after two minutes.
const BOUND: Duration = Duration::from_secs(180);

pub(crate) async fn pause(ms: u64) {
    if ms > 0 {
        sleep_until(Instant::now() + Duration::from_millis(ms)).await;
    }
}

/// The result, unless it is an error or late.
pub(crate) async fn within<T, E>(ms: u64, call: impl Future<Output = Result<T, E>>) -> Option<T> {
    timeout(Duration::from_millis(ms), call).await.ok()?.ok()
}

/// Repeats an attempt until it succeeds. It is a violation of liveness if it does not within [`BOUND`].
pub(crate) async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(why) => assert!(began.elapsed() < BOUND, "liveness: not within {BOUND:?}: {what}: {why}"),
        }
        pause(100 + began.elapsed().as_millis() as u64 / 8).await;
    }
}
