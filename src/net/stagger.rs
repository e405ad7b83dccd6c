//! Runs attempts in parallel, starting them one after the other; the first success wins (RFC 8305, section 5).

use std::future::Future;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _};
use tokio::time::{Instant, sleep_until};

#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// Delay before the next attempt. A failed attempt starts the next one immediately.
    pub interval: Duration,
    pub concurrent_max: usize,
}

/// Returns the first success and the attempts that still run. Dropping those cancels them.
///
/// # Errors
/// All failures in the order in which they happened, if no attempt succeeded.
pub async fn first<T, E, F: Future<Output = Result<T, E>>>(
    mut attempts: impl Stream<Item = F> + Unpin,
    schedule: Schedule,
) -> Result<(T, FuturesUnordered<F>), Vec<E>> {
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    let mut has_more = true;
    let mut next_start = Instant::now();
    while has_more || !running.is_empty() {
        let may_start = has_more && running.len() < schedule.concurrent_max;
        let attempt = async {
            // A timer fires at the next tick at the earliest, which would delay each connection by a millisecond or two.
            if next_start > Instant::now() {
                sleep_until(next_start).await;
            }
            attempts.next().await
        };
        tokio::select! {
            biased;
            Some(outcome) = running.next() => match outcome {
                Ok(success) => return Ok((success, running)),
                Err(why) => {
                    failures.push(why);
                    next_start = Instant::now();
                }
            },
            attempt = attempt, if may_start => match attempt {
                Some(attempt) => {
                    running.push(attempt);
                    next_start = Instant::now() + schedule.interval;
                }
                None => has_more = false,
            },
        }
    }
    Err(failures)
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use futures::{FutureExt as _, stream};

    use super::*;

    /// An interval long enough to notice if an attempt was awaited before the next one started.
    const SCHEDULE: Schedule = Schedule {
        interval: Duration::from_millis(100),
        concurrent_max: 2,
    };

    type Attempt = BoxFuture<'static, Result<u32, u32>>;

    fn attempt(outcome: Result<u32, u32>) -> Attempt {
        std::future::ready(outcome).boxed()
    }

    fn hanging() -> Attempt {
        std::future::pending().boxed()
    }

    #[tokio::test]
    async fn starts_the_next_attempt_while_one_hangs() {
        let began = Instant::now();
        let (won, others) = first(stream::iter([hanging(), attempt(Ok(2))]), SCHEDULE)
            .await
            .unwrap();
        assert_eq!((won, others.len()), (2, 1));
        assert!(began.elapsed() >= SCHEDULE.interval);
    }

    #[tokio::test]
    async fn waits_for_no_timer_at_first_or_after_a_failure() {
        let won = first(stream::iter([attempt(Err(1)), attempt(Ok(2))]), SCHEDULE).now_or_never();
        assert!(matches!(won, Some(Ok((2, _)))));
    }

    #[tokio::test]
    async fn limits_concurrent_attempts() {
        let busy = first(stream::iter([hanging(), hanging(), attempt(Ok(3))]), SCHEDULE);
        assert!(tokio::time::timeout(SCHEDULE.interval * 4, busy).await.is_err());
    }

    #[tokio::test]
    async fn returns_every_failure_when_no_attempt_is_left() {
        assert_eq!(
            first(stream::iter([attempt(Err(1)), attempt(Err(2))]), SCHEDULE)
                .await
                .unwrap_err(),
            [1, 2]
        );
    }
}
