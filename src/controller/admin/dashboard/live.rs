//! Server-sent events that keep a dashboard current. All browsers share one request to the cluster.

use std::sync::Arc;
use std::time::Duration;

use axum::response::sse::Event;
use futures::Stream;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;

use crate::transport::tasks::Tasks;

/// A value that is fetched again and again while a browser subscribes to it.
#[derive(Clone)]
pub(super) struct Feed {
    /// The name of the server-sent event that carries the value.
    name: &'static str,
    /// The newest JSON; `None` if no browser subscribed in the last round, so that a new one gets no outdated value.
    newest: watch::Sender<Option<Arc<str>>>,
}

impl Feed {
    /// Starts the task that fetches the value. `fetch` returns JSON. `pause` computes the time until the next call from
    /// the time that the last call took.
    pub(super) fn start(
        name: &'static str,
        tasks: &Tasks,
        pause: fn(Duration) -> Duration,
        fetch: impl Fn() -> BoxFuture<'static, String> + Send + 'static,
    ) -> Self {
        let feed = Self {
            name,
            newest: watch::Sender::new(None),
        };
        let newest = feed.newest.clone();
        tasks.spawn_until_stop("dashboard", async move {
            loop {
                let began = Instant::now();
                // The channel counts as closed while it has no subscriber, and opens again with the next one.
                let value = if newest.is_closed() {
                    None
                } else {
                    Some(fetch().await.into())
                };
                newest.send_replace(value);
                tokio::time::sleep(pause(began.elapsed())).await;
            }
        });
        feed
    }

    /// A browser that reads slowly gets the newest value, not a queue.
    pub(super) fn subscribe(&self) -> impl Stream<Item = Event> + use<> {
        let name = self.name;
        WatchStream::new(self.newest.subscribe()).filter_map(move |json| Some(Event::default().event(name).data(json?)))
    }
}
