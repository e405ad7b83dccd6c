//! Supervises *side tasks*, such as a router's outputs, its alerts and the renewal of its certificate. A task that
//! panics is restarted. Otherwise the router could look healthy while, for example, its certificate expires.
//!
//! A router's sessions and its keeper are no side tasks, because its agent restarts them together.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::events::{Event, Events};
use crate::measuring::table::{Counter, Labelled};
use pilothouse_domain::retry::{self, Backoff};

/// Delay between a panic and the restart, so that a panic that repeats at once does not cause a busy loop. A task that
/// ran for longer than the longest delay starts with the shortest one again.
const START_AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};

/// Starts named tasks and restarts them after a panic.
#[derive(Clone)]
pub struct SideTasks {
    pub events: Events,
    /// Counts the restarts by the name of the task.
    pub restarts: Labelled<Counter, 1>,
    /// Returns random numbers for jitter, uniform over all of `u32`.
    pub random: Arc<dyn Fn() -> u32 + Send + Sync>,
    pub stop: CancellationToken,
}

impl fmt::Debug for SideTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SideTasks")
            .field("stop", &self.stop)
            .finish_non_exhaustive()
    }
}

impl SideTasks {
    /// Runs the future that `make` returns until it ends or `stop` is cancelled. After a panic, `make` is called again.
    pub fn spawn<F>(&self, task: &'static str, make: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let tasks = self.clone();
        tokio::spawn(
            self.stop
                .clone()
                .run_until_cancelled_owned(async move { tasks.supervise(task, make).await }),
        );
    }

    /// Like [`Self::spawn`], for a task that ends by itself at a stop: it is not cancelled.
    pub async fn supervise<F>(&self, task: &'static str, make: impl Fn() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut attempt = 0;
        loop {
            let began = Instant::now();
            // Dropping a `JoinSet` aborts its task.
            let mut running = JoinSet::new();
            running.spawn(make());
            let Some(Err(fault)) = running.join_next().await else {
                return;
            };
            if began.elapsed() >= START_AGAIN.cap {
                attempt = 0;
            }
            self.restarts.of([task]).inc();
            self.events.raise(Event::TaskPanicked {
                task,
                message: panic_message(fault),
            });
            let pause = retry::delay(START_AGAIN, attempt, (self.random)());
            if self.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
            attempt = attempt.saturating_add(1);
        }
    }
}

/// The text with which a task has panicked.
pub fn panic_message(fault: JoinError) -> String {
    let Ok(payload) = fault.try_into_panic() else {
        return "cancelled".to_owned();
    };
    let literal = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    literal
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;
    use tokio::sync::mpsc;

    use super::*;
    use crate::measuring::table::Metric as _;

    fn side_tasks(registry: &mut Registry) -> SideTasks {
        let restarts = Labelled::with_labels(&["task"]);
        restarts.register(
            registry,
            &crate::declared!(Counter "restarts_total", "Restarts by task"),
        );
        SideTasks {
            events: Events::default(),
            restarts,
            random: Arc::new(|| 0),
            stop: CancellationToken::new(),
        }
    }

    #[tokio::test]
    async fn restarts_a_panicked_task_and_reports_each_panic() {
        let mut registry = Registry::default();
        let tasks = side_tasks(&mut registry);
        let (starts, (ended, mut end)) = (Arc::new(AtomicU32::new(0)), mpsc::channel::<u32>(1));
        tasks.spawn("faulty", move || {
            let (start, ended) = (starts.fetch_add(1, Ordering::SeqCst), ended.clone());
            async move {
                assert!(start >= 2, "planted fault {start}");
                ended.send(start).await.unwrap();
            }
        });
        assert_eq!(end.recv().await, Some(2));
        assert_eq!(end.recv().await, None, "a task that ended is not started again");
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert!(text.contains("restarts_total{task=\"faulty\"} 2"), "{text}");
        let reported: Vec<_> = tasks.events.kept().into_iter().map(|kept| kept.event).collect();
        let panicked = |start| Event::TaskPanicked {
            task: "faulty",
            message: format!("planted fault {start}"),
        };
        assert_eq!(reported, [panicked(0), panicked(1)]);
    }

    #[tokio::test]
    async fn a_stop_ends_a_task() {
        let tasks = side_tasks(&mut Registry::default());
        let (held, mut released) = mpsc::channel::<()>(1);
        tasks.spawn("endless", move || {
            let held = held.clone();
            async move { held.closed().await }
        });
        tasks.stop.cancel();
        assert_eq!(released.recv().await, None);
    }

    #[tokio::test]
    async fn a_stop_ends_the_pause_after_a_panic() {
        let tasks = SideTasks {
            random: Arc::new(|| u32::MAX),
            ..side_tasks(&mut Registry::default())
        };
        let stop = tasks.stop.clone();
        let make = || {
            let stop = stop.clone();
            async move {
                stop.cancel();
                panic!("planted fault");
            }
        };
        tasks.supervise("faulty", make).await;
        assert_eq!(tasks.events.kept().len(), 1);
    }
}
