//! Serves the routers to consumers that keep a copy of them: the stream `WatchRouters`, and Prometheus.
//!
//! Every controller serves them from its own state. A stream has no queue and no copy of the records. It reads one page
//! whenever its consumer has room for a message, so a slow consumer costs one page and delays no write.

mod connections;
mod discovery;
mod pages;
mod places;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use tokio::sync::Semaphore;
use tonic::Status;

use self::connections::Connections;
use self::pages::Pages;
use self::places::Places;
use self::stream::Consumer;
use crate::cluster::context::ControllerContext;
use crate::cluster::serving::{Serving, Stage};
use crate::transport::tasks::Tasks;
use pilothouse_domain::access::Caller;
use pilothouse_domain::registry::{Cursor, InvalidCursor, Resumption};
use pilothouse_proto::encoded::Encoded;
use pilothouse_rpc::errors::{AdminError, NotServing};

/// Longest wait until this controller has applied what a consumer has already seen elsewhere.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Most lists for Prometheus that are encoded at a time. Each may visit a million routers.
const DISCOVERIES_MAX: usize = 2;

/// Clones share everything.
#[derive(Clone)]
pub(crate) struct Registry {
    context: ControllerContext,
    connections: Connections,
    pages: Arc<Pages>,
    places: Arc<Places>,
    discoveries: Arc<Semaphore>,
}

impl Registry {
    pub(crate) fn start(context: ControllerContext, tasks: &Tasks) -> Self {
        let connections = Connections::default();
        tasks.spawn_until_stop("connected routers", connections.clone().follow(context.clone()));
        Self {
            pages: Arc::new(Pages::new(context.serving.node().clone())),
            places: Arc::default(),
            discoveries: Arc::new(Semaphore::new(DISCOVERIES_MAX)),
            context,
            connections,
        }
    }

    /// Opens a stream that continues after `cursor`, or begins with all routers if that is empty.
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        cursor: &str,
    ) -> Result<BoxStream<'static, Result<Encoded, Status>>, Status> {
        let cursor = (!cursor.is_empty()).then(|| cursor.parse()).transpose();
        let cursor = cursor.map_err(|why: InvalidCursor| AdminError::Invalid {
            what: "the cursor",
            reason: why.to_string(),
        })?;
        check_current(&self.context.serving)?;
        let place = self.places.take(caller)?;
        let after = match &cursor {
            Some(cursor) => self.resume(cursor).await?,
            None => None,
        };
        Ok(Consumer::new(self, place, after, cursor.is_some()).into_stream())
    }

    /// The log index after which the consumer needs changes; `None` if it needs all routers.
    async fn resume(&self, cursor: &Cursor) -> Result<Option<u64>, AdminError> {
        let node = self.context.serving.node();
        let judge = || {
            node.read(pages::cursor_of)
                .map_or(Resumption::Ahead, |own| cursor.resume_at(&own))
        };
        let caught_up = node.await_status(|_| judge() != Resumption::Ahead);
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await;
        match judge() {
            Resumption::Continue => Ok(Some(cursor.index)),
            Resumption::Reset => Ok(None),
            Resumption::Ahead => Err(AdminError::CursorAhead),
            Resumption::OtherCluster => Err(AdminError::ForeignCursor),
        }
    }
}

/// Fails unless this controller follows its cluster. A controller that still replays its log, or that was just added,
/// would show a part of the fleet as the whole.
fn check_current(serving: &Serving) -> Result<(), Status> {
    match serving.stage() {
        Stage::Removed => Err(NotServing::NotMember.into()),
        Stage::Stopping => Err(NotServing::Draining.into()),
        _ if !serving.follows_a_leader() => Err(AdminError::NoLeader.into()),
        Stage::CatchingUp => Err(NotServing::NotReady.into()),
        Stage::CaughtUp => Ok(()),
    }
}
