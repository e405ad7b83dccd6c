//! Detects a process that is stuck. `/livez` and the watchdog of the service manager use the same check.
//!
//! The component that does the work is polled regularly. If it does not answer for too long, the process counts as
//! stuck, even if its other parts still respond.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Check;

/// The process counts as stuck after this time without an answer. A sync of a slow disk may take as long before the
/// process ends by itself, and Raft may wait for two of them while it saves a vote. A restart would not make the disk
/// faster.
pub const STUCK_AFTER: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// When the polled component last answered. Clones share that time.
#[derive(Debug, Clone)]
pub struct Liveness {
    component: &'static str,
    /// [`STUCK_AFTER`], except in tests.
    within: Duration,
    /// [`POLL_INTERVAL`], except in tests.
    poll_interval: Duration,
    answered: Arc<Mutex<Instant>>,
}

impl Liveness {
    /// Starts the time for a component that must answer from now on. The name appears in the error.
    pub fn new(component: &'static str) -> Self {
        Self {
            component,
            within: STUCK_AFTER,
            poll_interval: POLL_INTERVAL,
            answered: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Polls the component forever. `ask` returns whether the component has answered. A poll that hangs counts as no
    /// answer.
    pub async fn poll<F: Future<Output = bool>>(self, ask: impl Fn() -> F) {
        loop {
            if ask().await {
                *self.answered.lock() = Instant::now();
            }
            tokio::time::sleep(self.poll_interval).await;
        }
    }

    /// A check that fails while the component is stuck.
    pub fn check(&self) -> Check {
        let Self {
            component,
            within,
            answered,
            ..
        } = self.clone();
        Check::new("progress", move || {
            let at = *answered.lock();
            judge(component, at.elapsed(), within)
        })
    }
}

fn judge(component: &str, silent: Duration, within: Duration) -> Result<(), String> {
    if silent <= within {
        return Ok(());
    }
    Err(format!(
        "{component} has not answered for {} s: it is stuck; restart this process",
        silent.as_secs()
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn reports_a_component_that_has_not_answered_for_too_long() {
        assert_eq!(judge("Raft", STUCK_AFTER, STUCK_AFTER), Ok(()));
        let stuck = judge("Raft", STUCK_AFTER + Duration::from_secs(1), STUCK_AFTER).unwrap_err();
        assert_eq!(
            stuck,
            "Raft has not answered for 61 s: it is stuck; restart this process"
        );
    }

    fn quick() -> Liveness {
        Liveness {
            within: Duration::from_millis(200),
            poll_interval: Duration::from_millis(5),
            ..Liveness::new("the keeper")
        }
    }

    async fn wait_for(check: &Check, alive: bool) {
        let seen = async {
            while (check.run)().is_ok() != alive {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), seen)
            .await
            .expect("the check follows the answers");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_ends_the_report_and_a_poll_that_hangs_causes_one() {
        let (liveness, answers) = (quick(), Arc::new(AtomicBool::new(false)));
        let check = liveness.check();
        let asked = answers.clone();
        let following = tokio::spawn(liveness.poll(move || {
            let answers = asked.load(Ordering::Relaxed);
            async move { answers }
        }));
        assert_eq!((check.run)(), Ok(()), "the component has time for its first answer");
        wait_for(&check, false).await;
        answers.store(true, Ordering::Relaxed);
        wait_for(&check, true).await;
        following.abort();

        let liveness = quick();
        let check = liveness.check();
        let following = tokio::spawn(liveness.poll(std::future::pending::<bool>));
        wait_for(&check, false).await;
        following.abort();
    }
}
