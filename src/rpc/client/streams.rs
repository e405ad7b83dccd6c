//! Streamed responses: the progress of a change, and events.

use std::time::Duration;

use tonic::Streaming;

use super::{ClientError, Target, refused};
use pilothouse_proto::admin::EventsResponse;

/// Longest time between two progress messages of a change. It is longer than any step of a plan.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest time between two messages while following events. A controller sends one at least three times as often.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(30);

/// The progress of a long request.
#[derive(Debug)]
pub struct Progress<M> {
    pub(super) at: Target,
    pub(super) stream: Streaming<M>,
}

impl<M> Progress<M> {
    /// The next message; `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<M>, ClientError> {
        match tokio::time::timeout(PROGRESS_TIMEOUT, self.stream.message()).await {
            Ok(Ok(progress)) => Ok(progress),
            Ok(Err(status)) => Err(refused(self.at.clone(), &status)),
            Err(_) => Err(ClientError::Broken {
                at: self.at.clone(),
                message: format!("no response within {PROGRESS_TIMEOUT:?}"),
            }),
        }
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
        match tokio::time::timeout(EVENTS_TIMEOUT, self.stream.message()).await {
            Ok(Ok(message)) => Ok(message),
            Ok(Err(status)) => Err(refused(self.at.clone(), &status)),
            Err(_) => {
                let message = format!("no response within {EVENTS_TIMEOUT:?}");
                Err(ClientError::Broken {
                    at: self.at.clone(),
                    message,
                })
            }
        }
    }
}
