//! Decides where an operator's request is served. That is here, on the leader, or on the controller that the request
//! names.
//!
//! The handlers of the admin service pass in two ways to get the response. `here` computes it on this controller.
//! `there` gets a client for another controller, and forwards the request with that client. `hops` is the number of
//! times that a request has been forwarded so far.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Response, Status};

use super::{ADMIN_REQUEST_BYTES_MAX, AdminService, SHOW_WITHIN};
use crate::cluster::leader::{LEADER_WITHIN, Location, Origin, ServedBy, forwarded, found_no_leader};
use crate::cluster::view::View;
use crate::events::audit::Action;
use crate::transport::guard::caller;
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::principal::Role;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin;
use pilothouse_proto::admin::admin_server::AdminServer;
use pilothouse_rpc::client::{
    AdminClient, CLUSTER_METADATA, ClientError, HOPS_METADATA, OPERATOR_METADATA, OTHER_CLUSTER, THROUGH_METADATA,
};
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::session::TEXT_CHARS_MAX;
use pilothouse_rpc::status::refusal;

/// How often the request was forwarded. A missing or malformed number means that it was not forwarded.
pub(super) fn hops<T>(request: &Request<T>) -> u32 {
    metadata_text(request, HOPS_METADATA)
        .and_then(|hops| hops.parse().ok())
        .unwrap_or(0)
}

fn metadata_text<'r, T>(request: &'r Request<T>, name: &str) -> Option<&'r str> {
    request.metadata().get(name).and_then(|value| value.to_str().ok())
}

/// Returns the operator who sent the request, and the path that the request took. A controller that forwards a request
/// names the operator in the metadata. That metadata is believed if the caller is a controller, or if the connection is
/// plain text, where no caller has an identity.
pub(super) fn origin<T>(request: &Request<T>) -> Origin {
    let caller = caller(request.extensions());
    let hops = hops(request);
    let is_trusted = matches!(caller, Caller::Plain) || matches!(caller.role(), Some(Role::Controller(_)));
    let mut origin = Origin {
        hops,
        ..Origin::here(caller.to_string())
    };
    if is_trusted && hops > 0 {
        if let Some(operator) = metadata_text(request, OPERATOR_METADATA) {
            origin.operator = excerpt(operator, TEXT_CHARS_MAX);
        }
        origin.through = metadata_text(request, THROUGH_METADATA).and_then(|id| id.parse().ok());
    }
    origin
}

/// Converts the error of a request that was forwarded to the leader. `Unimplemented` means that the leader's build is
/// too old to know the request.
fn forwarded_newer(leader: ControllerId, error: ClientError) -> AdminError {
    match error {
        ClientError::Refused {
            code: Code::Unimplemented,
            ..
        } => AdminError::LeaderTooOld { leader },
        error => forwarded(leader, error),
    }
}

fn other_cluster(own: ClusterId) -> Status {
    refusal(
        Code::FailedPrecondition,
        OTHER_CLUSTER,
        format!("the controller that responds belongs to cluster {own}, which is not the one of your earlier commands"),
        "controllers form a new cluster if they start without their data, or as another user, who has another default \
         home: stop them, and start them as before, or see \"A second cluster was founded\" in `pilothouse help recovery`; \
         if you have founded it again on purpose, delete `cluster-id` beside client.toml",
    )
}

impl AdminService {
    /// The service with its message size limit. It refuses requests that are meant for another cluster.
    pub(crate) fn server(self) -> InterceptedService<AdminServer<Self>, impl Interceptor + Clone> {
        let node = self.leader.node().clone();
        let check = move |request: Request<()>| match (metadata_text(&request, CLUSTER_METADATA), node.me().cluster) {
            (Some(meant), Some((own, _))) if meant != own.to_string() => Err(other_cluster(own)),
            _ => Ok(request),
        };
        let server = AdminServer::new(self).max_decoding_message_size(ADMIN_REQUEST_BYTES_MAX);
        InterceptedService::new(server, check)
    }

    /// Serves a request `here` if this controller leads, or else forwards it with `there`. If the leader refuses
    /// because it is handing over, or cannot be dialled, the next leader gets the request.
    pub(super) async fn on_leader<'a, T>(
        &self,
        origin: &Origin,
        there: impl Fn(ControllerId, AdminClient) -> BoxFuture<'a, Result<T, ClientError>>,
        here: impl Fn() -> BoxFuture<'a, Result<T, AdminError>>,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + LEADER_WITHIN;
        loop {
            let place = self.leader.server_of(origin, deadline).await?;
            let term = self.leader.node().status().term;
            let mut is_unsent = false;
            let outcome = match place {
                ServedBy::Other(id, client) => there(id, *client).await.map_err(|error| {
                    is_unsent = matches!(error, ClientError::Unreachable { .. });
                    forwarded_newer(id, error)
                }),
                ServedBy::Itself => here().await,
            };
            // The request is repeated only if it cannot have changed anything, and only once a later term has a leader.
            let may_repeat = is_unsent || outcome.as_ref().is_err_and(found_no_leader);
            if !may_repeat || self.leader.elected_after(term, deadline).await.is_none() {
                return Ok(outcome?);
            }
        }
    }

    /// Serves an operator's decision on the leader, which records it in the audit trail.
    pub(super) async fn decide<T, There, Here>(
        &self,
        origin: Origin,
        action: Action,
        there: impl FnOnce(AdminClient) -> There + Clone,
        here: impl FnOnce(Self) -> Here + Clone,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        There: Future<Output = Result<T, ClientError>> + Send + 'static,
        Here: Future<Output = Result<T, AdminError>> + Send + 'static,
    {
        let here = || {
            self.audit
                .run(origin.clone(), action.clone(), here.clone()(self.clone()))
        };
        self.on_leader(&origin, |_, client| there.clone()(client).boxed(), here)
            .await
    }

    /// Serves a read on the leader. If this controller leads, or gets no response from the leader, it responds itself.
    /// `here` then gets the view, which tells the operator how current the response is.
    pub(super) async fn read_with_view<T, There: Future<Output = Result<T, ClientError>>, Here: Future<Output = T>>(
        &self,
        hops: u32,
        there: impl FnOnce(AdminClient) -> There,
        here: impl FnOnce(admin::View) -> Here,
    ) -> Result<Response<T>, Status> {
        // If this controller takes itself for the leader, `View::of` first asks a majority to confirm that. A deposed
        // leader thereby learns who leads, so that `read` can forward the request.
        let mut view = None;
        if let Location::Here = self.leader.locate() {
            view = Some(View::of(&self.context.serving).await);
        }
        if let Some(answer) = self.read(hops, SHOW_WITHIN, there).await? {
            return Ok(Response::new(answer));
        }
        let view = match view {
            Some(view) => view,
            None => View::of(&self.context.serving).await,
        };
        Ok(Response::new(here(view.wire).await))
    }

    /// Serves a request on the member with the id `controller`. The id 0 means this controller.
    pub(super) async fn on_controller<T, There: Future<Output = Result<T, ClientError>>>(
        &self,
        controller: u64,
        origin: &Origin,
        there: impl FnOnce(AdminClient) -> There,
        here: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<Response<T>, Status> {
        let ServedBy::Other(id, client) = self.leader.place_at(controller, origin)? else {
            return Ok(Response::new(here.await?));
        };
        let not_asked = |reason| AdminError::NotAsked {
            whom: format!("controller {id}"),
            reason,
        };
        let answer = there(*client).await.map_err(|error| match error {
            ClientError::Refused {
                code: Code::Unimplemented,
                ..
            } => not_asked("its version is too old".to_owned()),
            ClientError::Refused { .. } => forwarded(id, error),
            ClientError::Unreachable { mut tried } => not_asked(tried.pop().map(|(_, why)| why).unwrap_or_default()),
            error => not_asked(error.to_string()),
        });
        Ok(Response::new(answer?))
    }

    /// Replaces certificate files. This is never forwarded, because a controller that forwarded it could keep the key
    /// in it.
    pub(super) async fn install(
        &self,
        origin: Origin,
        request: admin::InstallCertificatesRequest,
    ) -> Result<admin::InstalledCertificates, AdminError> {
        let parts = [
            ("trust anchors", request.anchors.len()),
            ("certificate", request.certificate.len()),
            ("issuer of routers", request.router_issuer.len()),
        ];
        let parts: Vec<_> = parts
            .iter()
            .filter(|(_, bytes)| *bytes > 0)
            .map(|(what, _)| *what)
            .collect();
        let install = self.context.certificates.clone().install(request);
        // A request without these parts asks for a description of the files, which the audit trail leaves out.
        if parts.is_empty() {
            return install.await;
        }
        let name = &self.context.config.name;
        let what = format!("replace the {} of {name}", parts.join(" and "));
        self.audit
            .run(
                origin,
                Action::new("install_certificates", name.to_string(), what),
                install,
            )
            .await
    }

    /// Returns the leader's response to a read. Returns `None` if the caller has to respond from this controller's own
    /// state, because this controller leads, or because the leader could not be asked or returned an error.
    pub(super) async fn read<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        hops: u32,
        within: Duration,
        ask: impl FnOnce(AdminClient) -> F,
    ) -> Result<Option<T>, AdminError> {
        match self.leader.place(hops) {
            Ok(ServedBy::Other(leader, client)) => match ask(client.within(within)).await {
                Ok(answer) => Ok(Some(answer)),
                Err(error) => {
                    tracing::debug!(%leader, %error, "could not ask the leader; answering from here");
                    Ok(None)
                }
            },
            Err(AdminError::NotMember) => Err(AdminError::NotMember),
            Ok(ServedBy::Itself) | Err(_) => Ok(None),
        }
    }
}
