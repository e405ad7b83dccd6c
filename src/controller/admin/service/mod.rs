//! The gRPC service for operators. Every controller accepts their requests. The leader serves most of them, and the
//! other controllers forward those to its admin port. A read is answered from here if the leader does not respond.
//!
//! Most handlers define two closures. `there` makes the same call on another controller, and `here` serves it on this
//! one. A function of `routing` then runs one of them: `on_leader` serves a request on the leader, `decide` also
//! records it in the audit trail, and `on_controller` serves it on the controller that it names. `read` returns the
//! leader's response, or `None` if this controller has to respond. `read_with_view` then runs `here` with a view.
//!
//! `hops` is how often a request was forwarded. Its `origin` also names the operator, for the audit trail.
//!
//! Terms: view in `rpc/view.rs`.

mod actions;
mod define;
mod drain;
mod progress;
mod requests;
mod routing;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, Stream};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};

use self::progress::messages;
use self::requests::{checked_filter, filtered_page, invalid, page, retirement, router_ids};
use self::routing::{hops, origin};
use super::backup::Snapshots;
use super::cluster_status::ClusterStatus;
use super::coalesced::Coalesced;
use super::fleet::FleetCounter;
use super::membership::{MembershipChanges, services};
use super::registry::Registry;
use super::trust_resets;
use super::upgrade::Upgrade;
use crate::cluster::context::ControllerContext;
use crate::cluster::leader::Leader;
use crate::cluster::{decisions, maintenance};
use crate::events::audit::{Action, Audit};
use crate::events::cluster_events::ClusterEvents;
use crate::health::inspection::Inspector;
use crate::routers::enrolment::Enroller;
use crate::transport::guard::caller;
use crate::transport::tasks::Tasks;
use pilothouse_domain::ids::{AdminId, ControllerId, RouterId};
use pilothouse_ops::logging::log_filter;
use pilothouse_proto::admin;
use pilothouse_proto::admin::admin_server::Admin;
use pilothouse_proto::encoded::Encoded;
use pilothouse_proto::router::Diagnosis;
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::convert::{InvalidRequest, change};
use pilothouse_rpc::errors::AdminError;

/// Largest request in bytes.
pub(crate) const ADMIN_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Longest wait for the leader's response to a read. After that, this controller responds with what it knows.
const SHOW_WITHIN: Duration = Duration::from_secs(3);
/// Longest wait for the leader's response about an upgrade, because every member may have to try it on a copy of its
/// state.
const UPGRADE_SHOW_WITHIN: Duration = Duration::from_secs(40);

type Messages<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The gRPC service. Clones share everything.
#[derive(Clone)]
pub(crate) struct AdminService {
    pub(crate) leader: Leader,
    pub(crate) status: ClusterStatus,
    /// Lets concurrent requests for the status share one response.
    pub(crate) statuses: Arc<Coalesced<admin::StatusResponse>>,
    pub(crate) context: ControllerContext,
    /// Lists and counts the routers.
    pub(crate) fleet: FleetCounter,
    pub(crate) registry: Registry,
    pub(crate) inspector: Inspector,
    pub(crate) events: ClusterEvents,
    pub(crate) membership: MembershipChanges,
    pub(crate) enroller: Enroller,
    pub(crate) upgrade: Arc<Upgrade>,
    pub(crate) snapshots: Snapshots,
    pub(crate) audit: Audit,
    pub(crate) tasks: Tasks,
}

#[async_trait]
impl Admin for AdminService {
    type ChangeStream = Messages<admin::ChangeProgress>;
    type FinalizeUpgradeStream = Messages<admin::UpgradeProgress>;
    type SaveSnapshotStream = Messages<admin::SnapshotPiece>;
    type EventsStream = Messages<admin::EventsResponse>;
    type WatchRoutersStream = Messages<Encoded>;

    async fn status(&self, request: Request<admin::StatusRequest>) -> Result<Response<admin::StatusResponse>, Status> {
        let hops = hops(&request);
        let response = async {
            let answer =
                Box::pin(self.read(hops, SHOW_WITHIN, |mut leader| async move { leader.status().await })).await;
            // A controller that is no member says so in its status.
            match answer.ok().flatten() {
                Some(answer) => answer,
                None => Box::pin(self.status.response()).await,
            }
        };
        // A forwarded request may have no hop left, so its response does not suit others.
        Ok(Response::new(if hops == 0 {
            self.statuses.get(response).await
        } else {
            response.await
        }))
    }

    async fn change(&self, request: Request<admin::ChangeRequest>) -> Result<Response<Self::ChangeStream>, Status> {
        self.start_change(request).await
    }

    async fn events(&self, request: Request<admin::EventsRequest>) -> Result<Response<Self::EventsStream>, Status> {
        let events = self.events.stream_to_operator(&request)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(events).map(Ok))))
    }

    async fn save_snapshot(
        &self,
        request: Request<admin::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        Ok(messages(self.snapshots.send(request.into_inner()).await?))
    }

    async fn transfer(
        &self,
        request: Request<admin::TransferRequest>,
    ) -> Result<Response<admin::TransferResponse>, Status> {
        let origin = origin(&request);
        // The id 0 becomes `None`, which lets the leader choose its successor.
        let to = ControllerId::new(request.into_inner().to);
        let action = actions::transfer(to);
        let there = move |mut leader: AdminClient| async move { leader.transfer(to).await };
        let here = move |service: Self| async move { decisions::transfer(&service.leader, to).await.map(Some) };
        let leader = self
            .decide(origin, action, there, here)
            .await?
            .ok_or(AdminError::NoLeader)?;
        Ok(Response::new(admin::TransferResponse { leader: leader.get() }))
    }

    async fn list_routers(
        &self,
        request: Request<admin::ListRoutersRequest>,
    ) -> Result<Response<admin::ListRoutersResponse>, Status> {
        let hops = hops(&request);
        let request = request.into_inner();
        let page = page(request.clone())?;
        let there = |mut leader: AdminClient| async move { leader.list_routers(request).await };
        self.read_with_view(hops, there, |view| self.fleet.page(page, view))
            .await
    }

    async fn watch_routers(
        &self,
        call: Request<admin::WatchRoutersRequest>,
    ) -> Result<Response<Messages<Encoded>>, Status> {
        let caller = caller(call.extensions());
        self.registry
            .watch(&caller, &call.get_ref().cursor)
            .await
            .map(Response::new)
    }

    async fn forget_router(
        &self,
        request: Request<admin::ForgetRouterRequest>,
    ) -> Result<Response<admin::ForgetRouterResponse>, Status> {
        let origin = origin(&request);
        let admin::ForgetRouterRequest { id, ban } = request.into_inner();
        let router = RouterId::new(id).map_err(InvalidRequest::from)?;
        let action = actions::forget_router(&router, ban);
        let asked = router.clone();
        let there = move |mut leader: AdminClient| async move {
            if ban {
                leader.ban(&asked).await
            } else {
                leader.forget(&asked).await
            }
        };
        let here = move |service: Self| async move { decisions::forget(&service.leader, router, ban).await };
        Ok(Response::new(admin::ForgetRouterResponse {
            existed: self.decide(origin, action, there, here).await?,
        }))
    }

    async fn allow_router(
        &self,
        request: Request<admin::AllowRouterRequest>,
    ) -> Result<Response<admin::AllowRouterResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let router = RouterId::new(request.id).map_err(InvalidRequest::from)?;
        let action = actions::allow_router(&router);
        let asked = router.clone();
        let there = move |mut leader: AdminClient| async move { leader.allow(&asked).await };
        let here = move |service: Self| async move { decisions::allow(&service.leader, router).await };
        Ok(Response::new(admin::AllowRouterResponse {
            existed: self.decide(origin, action, there, here).await?,
        }))
    }

    async fn ban_admin(
        &self,
        request: Request<admin::BanAdminRequest>,
    ) -> Result<Response<admin::BanAdminResponse>, Status> {
        let origin = origin(&request);
        let admin::BanAdminRequest { id, lift } = request.into_inner();
        let admin = AdminId::new(id).map_err(InvalidRequest::from)?;
        let action = actions::ban_admin(&admin, lift);
        let asked = admin.clone();
        let there = move |mut leader: AdminClient| async move { leader.ban_admin(&asked, lift).await };
        let here = move |service: Self| async move { decisions::ban_admin(&service.leader, admin, lift).await };
        Ok(Response::new(admin::BanAdminResponse {
            changed: self.decide(origin, action, there, here).await?,
        }))
    }

    async fn create_token(
        &self,
        request: Request<admin::CreateTokenRequest>,
    ) -> Result<Response<admin::CreateTokenResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let action = actions::create_token(&request);
        let asked = request.clone();
        let there = move |mut leader: AdminClient| async move { leader.create_token(asked).await };
        let here = move |service: Self| async move { service.enroller.create_token(request).await };
        Ok(Response::new(self.decide(origin, action, there, here).await?))
    }

    async fn reset_time(
        &self,
        request: Request<admin::ResetTimeRequest>,
    ) -> Result<Response<admin::ResetTimeResponse>, Status> {
        let action = Action::new("reset_time", "cluster", "reset the replicated time");
        let there = move |mut leader: AdminClient| async move { leader.reset_time().await };
        let here = |service: Self| async move { decisions::reset_time(&service.leader).await };
        Ok(Response::new(self.decide(origin(&request), action, there, here).await?))
    }

    /// Offers the published list again to routers that reject it, from here, because no leader is needed for that.
    async fn reset_trust(
        &self,
        request: Request<admin::ResetTrustRequest>,
    ) -> Result<Response<admin::ResetTrustResponse>, Status> {
        let origin = origin(&request);
        let routers: Result<BTreeSet<_>, _> = request.into_inner().ids.into_iter().map(RouterId::new).collect();
        let names: Vec<_> = routers
            .map_err(InvalidRequest::from)?
            .iter()
            .map(ToString::to_string)
            .collect();
        let action = actions::reset_trust(&names);
        let node = self.leader.node().clone();
        let publisher = self.context.publisher.clone();
        let reset = async move { Ok(trust_resets::everywhere(&node, &publisher, names).await) };
        Ok(Response::new(self.audit.run(origin, action, reset).await?))
    }

    async fn upgrade(
        &self,
        request: Request<admin::UpgradeRequest>,
    ) -> Result<Response<admin::UpgradeResponse>, Status> {
        let hops = hops(&request);
        let request = request.into_inner();
        let there = |mut leader: AdminClient| async move { leader.upgrade(request).await };
        // The leader's build may not know this request. What this controller knows is then as good.
        match self.read(hops, UPGRADE_SHOW_WITHIN, there).await? {
            Some(report) => Ok(Response::new(report)),
            None => Ok(Response::new(self.upgrade.report(request).await)),
        }
    }

    async fn finalize_upgrade(
        &self,
        request: Request<admin::FinalizeUpgradeRequest>,
    ) -> Result<Response<Self::FinalizeUpgradeStream>, Status> {
        self.start_finalizing(request).await
    }

    async fn find_routers(
        &self,
        request: Request<admin::FindRoutersRequest>,
    ) -> Result<Response<admin::ListRoutersResponse>, Status> {
        let hops = hops(&request);
        let request = request.into_inner();
        let page = filtered_page(request.clone())?;
        let there = |mut leader: AdminClient| async move { leader.find_routers(request).await };
        self.read_with_view(hops, there, |view| self.fleet.page(page, view))
            .await
    }

    async fn summarize_routers(
        &self,
        request: Request<admin::RouterFilter>,
    ) -> Result<Response<admin::RouterSummary>, Status> {
        let hops = hops(&request);
        let filter = checked_filter(request.get_ref().clone())?;
        let there = |mut leader: AdminClient| async move { leader.summarize_routers(request.into_inner()).await };
        self.read_with_view(hops, there, |view| self.fleet.summary(filter, view))
            .await
    }

    async fn forget_routers(
        &self,
        request: Request<admin::ForgetRoutersRequest>,
    ) -> Result<Response<admin::ForgetRoutersResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let ban = request.ban;
        let routers = router_ids(&request.ids)?;
        let action = actions::forget_routers(&request.ids, ban);
        let there = move |mut leader: AdminClient| async move { Ok(leader.forget_routers(request).await?.existed) };
        let here = move |service: Self| async move { decisions::forget_all(&service.leader, routers, ban).await };
        Ok(Response::new(admin::ForgetRoutersResponse {
            existed: self.decide(origin, action, there, here).await?,
        }))
    }

    async fn diagnose_router(
        &self,
        request: Request<admin::DiagnoseRouterRequest>,
    ) -> Result<Response<Diagnosis>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let controller = request.controller;
        let router = RouterId::new(&request.id).map_err(InvalidRequest::from)?;
        let there = |mut member: AdminClient| async move { member.diagnose_router(request).await };
        self.on_controller(controller, &origin, there, self.inspector.diagnose(&router))
            .await
    }

    async fn plan_change(&self, request: Request<admin::ChangeRequest>) -> Result<Response<admin::ChangePlan>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let asked = change::from_wire(request.clone()).map_err(|why| invalid("the request", why))?;
        let there = |_, mut leader: AdminClient| {
            let request = request.clone();
            async move { leader.plan_change(request).await }.boxed()
        };
        let here = || {
            self.membership
                .plan(asked.clone(), request.accept_stranded_routers)
                .boxed()
        };
        Ok(Response::new(self.on_leader(&origin, there, here).await?))
    }

    async fn drain(&self, request: Request<admin::DrainRequest>) -> Result<Response<admin::ChangePlan>, Status> {
        self.serve_drain(request).await
    }

    async fn retire_service(
        &self,
        request: Request<admin::RetireServiceRequest>,
    ) -> Result<Response<admin::RetireServiceResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let (name, action) = retirement(&request)?;
        let lift = request.lift;
        let there = move |mut leader: AdminClient| async move { leader.retire_service(request).await };
        let here = move |service: Self| async move { services::retire(&service.membership, name, lift).await };
        Ok(Response::new(self.decide(origin, action, there, here).await?))
    }

    async fn define_service(
        &self,
        request: Request<admin::DefineServiceRequest>,
    ) -> Result<Response<admin::DefineServiceResponse>, Status> {
        self.serve_definition(request).await
    }

    async fn move_sessions(
        &self,
        request: Request<admin::MoveSessionsRequest>,
    ) -> Result<Response<admin::MoveSessionsResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let to = change::controller(request.to)?;
        let count = request.sessions;
        let context = self.context.clone();
        let action = actions::move_sessions(count, to);
        let there = |mut member: AdminClient| async move { member.move_sessions(request).await };
        let here = async move { maintenance::move_sessions(&context, to, count).await };
        self.on_controller(
            request.from,
            &origin,
            there,
            self.audit.run(origin.clone(), action, here),
        )
        .await
    }

    async fn list_tokens(
        &self,
        request: Request<admin::ListTokensRequest>,
    ) -> Result<Response<admin::ListTokensResponse>, Status> {
        let there = |mut leader: AdminClient| async move { leader.list_tokens(admin::ListTokensRequest {}).await };
        let here = |view| async {
            admin::ListTokensResponse {
                tokens: self.enroller.tokens(),
                view: Some(view),
            }
        };
        self.read_with_view(hops(&request), there, here).await
    }

    async fn revoke_token(
        &self,
        request: Request<admin::RevokeTokenRequest>,
    ) -> Result<Response<admin::RevokeTokenResponse>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let id = request.id.parse().map_err(|why| invalid("the token id", why))?;
        let action = Action::new("revoke_token", format!("token {id}"), format!("revoke token {id}"));
        let there = move |mut leader: AdminClient| async move { leader.revoke_token(request).await };
        let here = move |service: Self| async move { decisions::revoke_token(&service.leader, id).await };
        Ok(Response::new(self.decide(origin, action, there, here).await?))
    }

    async fn inspect(&self, request: Request<admin::InspectRequest>) -> Result<Response<admin::Inspection>, Status> {
        let origin = origin(&request);
        let request = request.into_inner();
        let there = |mut member: AdminClient| async move { member.inspect(request).await };
        self.on_controller(request.controller, &origin, there, async {
            Ok(self.inspector.inspect(request).await)
        })
        .await
    }

    async fn install_certificates(
        &self,
        request: Request<admin::InstallCertificatesRequest>,
    ) -> Result<Response<admin::InstalledCertificates>, Status> {
        Ok(Response::new(
            self.install(origin(&request), request.into_inner()).await?,
        ))
    }

    async fn set_log_filter(
        &self,
        request: Request<admin::SetLogFilterRequest>,
    ) -> Result<Response<admin::SetLogFilterResponse>, Status> {
        let origin = origin(&request);
        let admin::SetLogFilterRequest { controller, filter } = request.get_ref().clone();
        let action = actions::set_log_filter(&filter);
        let there = |mut member: AdminClient| async move { member.set_log_filter(request.into_inner()).await };
        let here = async move {
            Ok(admin::SetLogFilterResponse {
                before: log_filter::replace(&filter).map_err(|why| invalid("the filter", why))?,
            })
        };
        self.on_controller(controller, &origin, there, self.audit.run(origin.clone(), action, here))
            .await
    }
}
