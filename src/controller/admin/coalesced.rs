//! Lets concurrent requests share one expensive response. It is not a cache, because no request gets a response that
//! was begun before that request arrived.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

/// The longest wait for a response that another request is computing. After that, a request computes its own. A status
/// that takes longer is waiting for a member of the cluster, and such waits must not add up.
const TURN_WITHIN: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Coalesced<T> {
    /// How many requests have arrived.
    arrived: AtomicU64,
    /// How many requests had arrived when the last response was begun, and that response.
    last: Mutex<(u64, T)>,
}

impl<T: Clone> Coalesced<T> {
    /// Returns a response that was begun after this call. The future `response` runs only if no other call provides
    /// one.
    pub(crate) async fn get(&self, response: impl Future<Output = T>) -> T {
        let earlier = self.arrived.fetch_add(1, Ordering::SeqCst);
        let Ok(mut last) = timeout(TURN_WITHIN, self.last.lock()).await else {
            return response.await;
        };
        let (covered, value) = &mut *last;
        // The last response was begun before this request arrived, so this request computes the next one.
        if *covered <= earlier {
            let arrived = self.arrived.load(Ordering::SeqCst);
            *value = response.await;
            *covered = arrived;
        }
        value.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shares_only_responses_that_begin_later_and_soon() {
        let shared = Coalesced::default();
        let get =
            |value, takes| shared.get(async move { timeout(takes, std::future::pending()).await.unwrap_or(value) });
        let (quick, slow) = (TURN_WITHIN / 10, TURN_WITHIN * 2);
        assert_eq!(tokio::join!(get(1, quick), get(2, quick), get(3, quick)), (1, 2, 2));
        assert_eq!(tokio::join!(get(4, slow), get(5, quick), get(6, quick)), (4, 5, 6));
    }
}
