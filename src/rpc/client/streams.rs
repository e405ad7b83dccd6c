//! Streamed responses: the progress of a change, events, and the changes of routers.

use std::time::Duration;

use tonic::Streaming;

use super::{AdminClient, ClientError, Target, calls, refused};
use pilothouse_proto::admin::{EventsResponse, RouterChanges, WatchRoutersRequest};

/// Longest time between two progress messages of a change. It is longer than any step of a plan.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest time between two messages while following events. A controller sends one at least three times as often.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time between two messages about routers, which is also three times a controller's interval.
const ROUTERS_TIMEOUT: Duration = Duration::from_secs(15);

/// The progress of a long request.
#[derive(Debug)]
pub struct Progress<M> {
    pub(super) at: Target,
    pub(super) stream: Streaming<M>,
}

impl<M> Progress<M> {
    /// The next message; `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<M>, ClientError> {
        next_within(PROGRESS_TIMEOUT, &mut self.stream, &self.at).await
    }
}

#[derive(Debug)]
pub struct EventStream {
    pub(super) at: Target,
    pub(super) stream: Streaming<EventsResponse>,
}

impl EventStream {
    /// The next message; `None` after the last one.
    ///
    /// # Errors
    /// Returns [`ClientError::Refused`] if the controller ended the stream, and [`ClientError::Broken`] if the
    /// connection failed.
    pub async fn next(&mut self) -> Result<Option<EventsResponse>, ClientError> {
        next_within(EVENTS_TIMEOUT, &mut self.stream, &self.at).await
    }
}

/// The messages of `WatchRouters`.
#[derive(Debug)]
pub struct RouterStream {
    at: Target,
    stream: Streaming<RouterChanges>,
}

impl RouterStream {
    /// Works like [`EventStream::next`].
    pub async fn next(&mut self) -> Result<Option<RouterChanges>, ClientError> {
        next_within(ROUTERS_TIMEOUT, &mut self.stream, &self.at).await
    }
}

impl AdminClient {
    /// Streams the changes of the routers after a cursor, or all routers first if the cursor is empty.
    pub async fn watch_routers(&mut self, cursor: String) -> Result<RouterStream, ClientError> {
        // The connected controller may have been chosen for a response that it only forwarded.
        self.has_chosen = false;
        let stream = self.ask(WatchRoutersRequest { cursor }, calls::watch_routers).await?;
        let (at, _) = self.channel().await?;
        Ok(RouterStream { at, stream })
    }
}

async fn next_within<M>(timeout: Duration, stream: &mut Streaming<M>, at: &Target) -> Result<Option<M>, ClientError> {
    match tokio::time::timeout(timeout, stream.message()).await {
        Ok(Ok(message)) => Ok(message),
        Ok(Err(status)) => Err(refused(at.clone(), &status)),
        Err(_) => Err(ClientError::Broken {
            at: at.clone(),
            message: format!("no response within {timeout:?}"),
        }),
    }
}
