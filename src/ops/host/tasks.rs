//! Runs futures concurrently, and blocking work on a thread. These functions box their arguments to save build time:
//! the generic functions of `futures` and tokio would be compiled again for each caller, with more than a hundred
//! functions each time.

use std::any::Any;

use futures::FutureExt as _;
use futures::future::BoxFuture;

/// Runs the futures concurrently, and returns their outputs in the same order.
pub fn join_all<'a, F>(all: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    let mut pending = Vec::new();
    for future in all {
        pending.push(future.boxed());
    }
    Box::pin(join_boxed(pending))
}

async fn join_boxed<T: Send>(pending: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut outputs = Vec::new();
    outputs.resize_with(pending.len(), || None);
    let mut storing = Vec::new();
    for (future, output) in pending.into_iter().zip(&mut outputs) {
        storing.push(async move { *output = Some(future.await) }.boxed());
    }
    futures::future::join_all(storing).await;
    outputs.into_iter().flatten().collect()
}

/// Runs `work` on a thread that may wait for a disk, and propagates its panic.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let output = blocking_untyped(Box::new(move || Box::new(work()))).await;
    *output.downcast().expect("the work has returned this type")
}

async fn blocking_untyped(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Box<dyn Any + Send> {
    match tokio::task::spawn_blocking(work).await {
        Ok(output) => output,
        Err(fault) if fault.is_panic() => std::panic::resume_unwind(fault.into_panic()),
        // The runtime stops, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Barrier;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn joined_futures_run_at_once_and_keep_their_order() {
        for count in [0, 3, 100] {
            let all_started = &Barrier::new(count);
            let joined = join_all((0..count).map(|number| async move {
                all_started.wait().await;
                sleep(Duration::from_millis((count - number) as u64)).await;
                number
            }));
            assert_eq!(
                timeout(Duration::from_secs(60), joined).await,
                Ok(Vec::from_iter(0..count))
            );
        }
    }

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(blocking(|| 7).await, 7);
        let panicked = tokio::spawn(blocking(|| panic!("planted"))).await.unwrap_err();
        assert_eq!(panicked.into_panic().downcast_ref(), Some(&"planted"));
    }
}
