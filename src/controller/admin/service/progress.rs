//! Serves the requests that take long and stream their progress, which are membership changes and upgrades.
//!
//! The leader does the work. Each function gives `on_leader` two closures: `here` starts the work if this controller
//! leads, and `there` forwards the request to the leader and passes its progress on. The function returns the stream
//! once the work has started.

use super::super::membership::pass_on;
use super::requests::invalid;
use super::routing::origin;
use super::{AdminService, Messages};
use futures::{FutureExt as _, TryFutureExt as _};
use pilothouse_proto::admin::{ChangeProgress, ChangeRequest, FinalizeUpgradeRequest, UpgradeProgress};
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::convert::change;
use pilothouse_rpc::errors::AdminError;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Progress messages that are buffered for a slow client.
const PROGRESS_MAX: usize = 16;

pub(super) fn messages<M: Send + 'static>(messages: mpsc::Receiver<Result<M, AdminError>>) -> Response<Messages<M>> {
    Response::new(Box::pin(
        ReceiverStream::new(messages).map(|message| message.map_err(Status::from)),
    ))
}

impl AdminService {
    pub(super) async fn start_change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<Messages<ChangeProgress>>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let asked = change::from_wire(request.clone()).map_err(|why| invalid("the request", why))?;
        let (report, progress) = mpsc::channel(PROGRESS_MAX);
        let there = |leader, mut client: AdminClient| {
            let request = request.clone();
            let report = report.clone();
            async move {
                let stream = client.change(request).await?;
                self.tasks.spawn("forwarded change", pass_on(leader, stream, report));
                Ok(())
            }
            .boxed()
        };
        let here = || {
            self.membership
                .start(asked.clone(), request.clone(), origin.clone(), report.clone())
                .boxed()
        };
        self.on_leader(&origin, there, here).await?;
        Ok(messages(progress))
    }

    pub(super) async fn start_finalizing(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Result<Response<Messages<UpgradeProgress>>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let (report, progress) = mpsc::channel(PROGRESS_MAX);
        let there = |leader, mut client: AdminClient| {
            let report = report.clone();
            async move {
                let stream = client.finalize_upgrade(request).await?;
                self.tasks.spawn("forwarded upgrade", pass_on(leader, stream, report));
                Ok(())
            }
            .boxed()
        };
        let here = || {
            // The future `finalize` is spawned only after a majority has confirmed that this controller leads.
            let finalize = self.upgrade.clone().finalize(request, origin.clone(), report.clone());
            let confirmed = self.leader.confirm();
            confirmed.map_ok(|()| _ = self.tasks.spawn("upgrade", finalize)).boxed()
        };
        self.on_leader(&origin, there, here).await?;
        Ok(messages(progress))
    }
}
