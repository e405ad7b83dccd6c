//! The controller's background tasks. A panic in one of them ends the controller: an unknown state is worse than a
//! restart. The panic is only recorded here, and the daemon learns of it through `Tasks::panicked`.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Starts the controller's tasks. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    stop: CancellationToken,
    panicked: Arc<watch::Sender<Option<&'static str>>>,
}

impl Tasks {
    /// Runs a task until it ends by itself.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.watched(name, Box::pin(task)))
    }

    /// Like [`Tasks::spawn`], but the task runs as a part of the task of the calling connection.
    pub(crate) fn spawn_in_connection(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        super::server::connection_task::spawn(self.watched(name, Box::pin(task)));
    }

    /// Wraps a task so that its panic is recorded. All tasks have one type here, because tokio's code for tasks would
    /// otherwise be compiled again for each of them.
    fn watched(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let panicked = self.panicked.clone();
        Box::pin(async move {
            // The state that the task left behind is not used again, because the process ends.
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(task = name, "a task panicked: the process has to be restarted");
                // The first panic is the cause; later ones may be consequences.
                panicked.send_if_modified(|first| {
                    if first.is_some() {
                        return false;
                    }
                    *first = Some(name);
                    true
                });
            }
        })
    }

    /// Runs a task until it ends by itself or [`Tasks::stop`] is called.
    pub(crate) fn spawn_until_stop(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed_until_stop(name, Box::pin(task));
    }

    fn spawn_boxed_until_stop(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.spawn(name, async move {
            stop.run_until_cancelled_owned(task).await;
        });
    }

    /// Ends the tasks of `spawn_until_stop`. Those of `spawn` and `spawn_in_connection` keep running.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns the name of the first task that panics.
    pub async fn panicked(&self) -> &'static str {
        let mut panicked = self.panicked.subscribe();
        match panicked.wait_for(Option::is_some).await.map(|name| *name) {
            Ok(Some(name)) => name,
            // The sender lives as long as `self`.
            _ => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_the_first_panic_but_no_ordinary_end() {
        let tasks = Tasks::default();
        tasks.spawn("well", async {}).await.unwrap();
        tasks.spawn("broken", async { panic!("planted") }).await.unwrap();
        tasks.spawn("consequence", async { panic!("planted") }).await.unwrap();
        assert_eq!(tasks.panicked().await, "broken");
    }

    #[tokio::test]
    async fn a_stop_ends_only_tasks_that_follow_it() {
        let tasks = Tasks::default();
        let (held, follows) = tokio::sync::oneshot::channel::<()>();
        tasks.spawn_until_stop("follows", async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        let other = tasks.spawn("other", std::future::pending());
        tasks.stop();
        assert!(follows.await.is_err(), "it was dropped");
        assert!(!other.is_finished());
        other.abort();
    }
}
