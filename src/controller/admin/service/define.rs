//! Serves the call `DefineService`, which reads the definitions of the services or changes one on the leader.

use futures::FutureExt as _;
use tonic::{Request, Response, Status};

use super::routing::origin;
use super::{AdminService, SHOW_WITHIN};
use crate::admin::definitions;
use pilothouse_proto::admin::{DefineServiceRequest, DefineServiceResponse};
use pilothouse_rpc::client::AdminClient;

impl AdminService {
    pub(super) async fn serve_definition(
        &self,
        request: Request<DefineServiceRequest>,
    ) -> Result<Response<DefineServiceResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let asked = definitions::Request::parse(request.clone())?;
        let there = move |mut leader: AdminClient| async move { leader.define_service(request).await };
        // A request without a change only reads the definitions.
        let Some(asked) = asked else {
            let of_leader = self.read(origin.hops, SHOW_WITHIN, there).await?;
            return Ok(Response::new(
                of_leader.map_or_else(|| self.leader.node().read(definitions::read), Ok)?,
            ));
        };
        // A dry run has no action, and is left out of the audit trail.
        let action = asked.action();
        let here = || {
            let changes = self.membership.clone();
            let asked = asked.clone();
            let serving = async move { definitions::serve(&changes, asked).await };
            match action.clone() {
                Some(action) => self
                    .audit
                    .run_with_details(origin.clone(), action, serving.boxed(), |done| &done.differences)
                    .boxed(),
                None => serving.boxed(),
            }
        };
        let response = self
            .on_leader(&origin, |_, leader| there.clone()(leader).boxed(), here)
            .await?;
        Ok(Response::new(response))
    }
}
