//! Serves the call `Drain` on the leader. `cluster::maintenance` decides whether the drain is safe.

use futures::FutureExt as _;
use tonic::{Request, Response, Status};

use super::routing::origin;
use super::{AdminService, actions};
use crate::admin::membership::services;
use crate::cluster::maintenance;
use pilothouse_proto::admin::{ChangePlan, DrainRequest};
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::convert::change;

impl AdminService {
    pub(super) async fn serve_drain(&self, request: Request<DrainRequest>) -> Result<Response<ChangePlan>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let id = change::controller(request.controller)?;
        let action = actions::drain(id, request.lift);
        let drain = move |service: Self| async move {
            if request.dry_run {
                return maintenance::drain(&service.leader, &service.context, id, request).await;
            }
            // Two drains at once would each count on the other's controller.
            let turn = service.membership.turns.take().await?;
            let plan = maintenance::drain(&service.leader, &service.context, id, request).await?;
            // This puts the drain into the list. The empty map says that no configuration file is published with it.
            services::publish(&service.membership, &turn, &[].into()).await?;
            Ok(plan)
        };
        let there = move |mut leader: AdminClient| async move { leader.drain(request).await };
        // A dry run is left out of the audit trail.
        Ok(Response::new(if request.dry_run {
            let here = || drain(self.clone()).boxed();
            self.on_leader(&origin, |_, leader| there(leader).boxed(), here).await?
        } else {
            self.decide(origin, action, there, drain).await?
        }))
    }
}
