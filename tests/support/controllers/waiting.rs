//! Waits for a state of in-process controllers, and shows their last state when a test fails.

use std::fs::File;
use std::panic::Location;
use std::time::Duration;

use super::cluster::{Cluster, Controller, PATIENCE};
use crate::POLL;

/// Shorter than for processes: most conditions only read memory.
const POLL_MAX: Duration = Duration::from_millis(100);
const EVENTS_SHOWN: usize = 10;

/// Waits until the condition returns a value.
#[track_caller]
pub fn eventually<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    let wait = async move {
        let mut pause = POLL;
        loop {
            if let Some(value) = condition().await {
                return value;
            }
            tokio::time::sleep(pause).await;
            pause = POLL_MAX.min(2 * pause);
        }
    };
    async move {
        let waited = tokio::time::timeout(PATIENCE, wait).await;
        waited.unwrap_or_else(|_| panic!("{caller}: not within {PATIENCE:?}: {what}"))
    }
}

impl Cluster {
    /// Stops a controller, and waits until its data directory is unlocked, as it is after the end of a real process.
    /// In this process, the controller's last task may still be syncing the log when `stop` returns.
    pub async fn stop_and_unlock(&mut self, controller: usize) {
        self.stop(controller).await;
        let lock = File::open(self.data_dir(controller).join("LOCK")).unwrap();
        eventually("the data directory is unlocked", async || lock.try_lock().ok()).await;
        lock.unlock().unwrap();
    }
}

impl Drop for Controller {
    #[allow(clippy::print_stdout, reason = "it is shown with the failure")]
    fn drop(&mut self) {
        let Some(running) = self.running.as_ref().filter(|_| std::thread::panicking()) else {
            return;
        };
        println!(
            "--- controller {:?}, last seen: {:?}",
            self.id(),
            running.node().status()
        );
        let events = running.events().kept();
        for kept in &events[events.len().saturating_sub(EVENTS_SHOWN)..] {
            println!("{:?}: {}", kept.phase, kept.event);
        }
    }
}
