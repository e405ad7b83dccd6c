//! Runs a connection, its streams and their sessions in one task. It knows neither HTTP/2 nor routers.
//!
//! With a task for each of them, every message would pass the scheduler three times, often to another thread, and each
//! response would be written to the socket alone.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

/// Most rounds in which the futures of a task wake each other, before other tasks get their turn.
const ROUNDS_MAX: usize = 8;

tokio::task_local! {
    static SPAWNED: RefCell<Vec<BoxFuture<'static, ()>>>;
}

/// Adds a future to the task of the calling connection. Panics outside of [`run`].
pub(crate) fn spawn(future: BoxFuture<'static, ()>) {
    SPAWNED.with(|spawned| spawned.borrow_mut().push(future));
}

/// Runs a future and all that it spawns, until the last one has ended.
pub(super) async fn run(first: BoxFuture<'static, ()>) {
    let mut futures = FuturesUnordered::from_iter([first]);
    let state = Arc::new(Wakeup(Mutex::new(State::Woken)));
    let waker = Waker::from(state.clone());
    let polling = poll_fn(|task| {
        for _ in 0..ROUNDS_MAX {
            *state.0.lock() = State::Polling;
            // This polls until no future can advance. If one is woken meanwhile, the state is no longer `Polling`, and
            // another round follows.
            while futures.poll_next_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(Some(())) {}
            let spawned = SPAWNED.with(RefCell::take);
            if !spawned.is_empty() {
                futures.extend(spawned);
            } else if futures.is_empty() {
                return Poll::Ready(());
            } else if let state @ State::Polling = &mut *state.0.lock() {
                *state = State::Waiting(task.waker().clone());
                return Poll::Pending;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    });
    SPAWNED.scope(RefCell::default(), polling).await;
}

/// Wakes the task only if it waits. If it were woken while it runs, tokio would put it behind all other tasks.
struct Wakeup(Mutex<State>);

enum State {
    Polling,
    Woken,
    Waiting(Waker),
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.0.lock(), State::Woken);
        if let State::Waiting(task) = before {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn futures_that_wake_each_other_need_one_poll() {
        let (answer, answered) = oneshot::channel();
        let first = async {
            spawn(async { answer.send(()).unwrap() }.boxed());
            answered.await.unwrap();
        };
        assert!(run(first.boxed()).now_or_never().is_some());
    }

    #[tokio::test]
    async fn spawned_future_outlives_the_first() {
        let (end, ended) = oneshot::channel::<()>();
        let task = tokio::spawn(run(async { spawn(ended.map(drop).boxed()) }.boxed()));
        tokio::task::yield_now().await;
        end.send(()).unwrap();
        task.await.unwrap();
    }

    #[tokio::test]
    async fn busy_future_does_not_keep_the_thread() {
        let mut polls = 0..=ROUNDS_MAX;
        let busy = poll_fn(move |context| {
            context.waker().wake_by_ref();
            polls.next().map_or(Poll::Ready(()), |_| Poll::Pending)
        });
        let mut task = pin!(run(busy.boxed()));
        assert!(futures::poll!(&mut task).is_pending());
        task.await;
    }
}
