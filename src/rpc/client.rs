//! The client of the admin service. Operators' commands use it, and so does a controller that forwards a request to
//! another controller. It finds a controller that responds, and its errors name that controller.
//!
//! Controllers forward requests to the leader, so any live member can receive a change. The front page of the crate
//! `pilothouse` shows a whole call.
//!
//! A `Target` is an address at which the client may reach a controller. A client with several targets prefers the
//! controller with the best view. The module `best` selects that controller.
//!
//! Terms: view in `rpc/view.rs`.

mod best;
mod calls;
mod dialing;
mod error;
mod rejection;
mod streams;
mod window;

use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status, Streaming};

use self::calls::Call;
use self::dialing::{alive, dial};
pub use self::error::{ClientError, Target};
pub use self::streams::{EventStream, Progress, RouterStream};
use self::window::OldMembers;
use super::status::{TOO_MANY_STREAMS, hint_of, reason_of};
use pilothouse_domain::access::Denial;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{AdminId, ClusterId, ControllerId, RouterId};
use pilothouse_domain::release::SOFTWARE_VERSION;
use pilothouse_net::stagger::{self, Schedule};
use pilothouse_ops::OpaqueArc;
use pilothouse_proto::admin::admin_client::AdminClient as Wire;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{
    AllowRouterRequest, BanAdminRequest, ChangeProgress, ChangeRequest, DefineServiceRequest, DefineServiceResponse,
    EventsRequest, FinalizeUpgradeRequest, FindRoutersRequest, ForgetRouterRequest, ListRoutersRequest,
    ListRoutersResponse, ResetTimeRequest, ResetTimeResponse, ResetTrustRequest, ResetTrustResponse,
    SaveSnapshotRequest, SnapshotPiece, StatusRequest, StatusResponse, TransferRequest, UpgradeProgress,
    UpgradeRequest, UpgradeResponse,
};
use pilothouse_tls::Security;

/// The next endpoint is tried after this interval, so that an unreachable controller causes no long delay.
const TARGETS: Schedule = Schedule {
    interval: Duration::from_millis(250),
    concurrent_max: 4,
};
/// A request that states this number of hops is not forwarded.
const NO_HOPS_LEFT: u32 = u32::MAX;
/// Time limit for connecting when a controller forwards a request.
const FORWARDED_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the response when a controller forwards a request. It is shorter than that of the original client,
/// which therefore receives the reason of a failure.
const FORWARDED_ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Largest response in bytes: a page of routers, or the status of 64 members.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The reason with which a controller that is not a member refuses a request.
const NOT_MEMBER: &str = "not_member";
/// Metadata: the number of times that controllers forwarded the request.
pub const HOPS_METADATA: &str = "pilothouse-hops";
/// Metadata: the version of the client. Other programs do not send it.
const VERSION_METADATA: &str = "pilothouse-version";
/// Metadata: the operator that a controller forwards the request for.
pub const OPERATOR_METADATA: &str = "pilothouse-operator";
/// Metadata: the controller that received the request from the operator.
pub const THROUGH_METADATA: &str = "pilothouse-through";
/// Metadata: the id of the cluster that the request is meant for. A controller of another cluster refuses the request
/// with the reason [`OTHER_CLUSTER`].
#[doc(hidden)]
pub const CLUSTER_METADATA: &str = "pilothouse-cluster";
#[doc(hidden)]
pub const OTHER_CLUSTER: &str = "other_cluster";

/// The controller that a client is connected to.
type Connection = Option<(Target, Wire<Channel>)>;

/// A client of the admin service, connected to any controller that responds. A clone shares the connection until it
/// selects the controller with the best view anew.
#[derive(Debug, Clone)]
pub struct AdminClient {
    targets: Vec<Target>,
    connection: OpaqueArc<Mutex<Connection>>,
    /// How often the request has been forwarded; 0 for an operator's own client. `connect_to_best_controller` briefly
    /// sets it to `NO_HOPS_LEFT`.
    hops: u32,
    /// The time limit for each response.
    patience: Duration,
    security: Security,
    /// The only controller that may respond, if one is required.
    whom: Option<ControllerId>,
    /// The id of the cluster that the requests are meant for; `None` accepts a controller of any cluster.
    cluster: Option<MetadataValue<Ascii>>,
    /// Whether the connection leads to the controller with the best view.
    has_chosen: bool,
    /// From the last status; `None` before the first.
    old_members: Option<OldMembers>,
    /// The operator that the request is forwarded for, and the id of the controller that received it.
    operator: Option<(MetadataValue<Ascii>, u64)>,
}

impl AdminClient {
    /// Connects to the first endpoint that responds. `socket` is the Unix socket of a controller on this host, and is
    /// tried first.
    pub async fn connect(
        endpoints: &[Endpoint],
        socket: Option<PathBuf>,
        security: Security,
    ) -> Result<Self, ClientError> {
        let mut client = Self {
            patience: ANSWER_TIMEOUT,
            hops: 0,
            ..Self::forwarding(endpoints, security)
        };
        client.targets.splice(..0, socket.map(Target::Socket));
        client.channel().await?;
        Ok(client)
    }

    /// Creates a client for requests that a controller forwards. It connects when it sends its first request.
    pub fn forwarding(endpoints: &[Endpoint], security: Security) -> Self {
        Self {
            targets: endpoints.iter().cloned().map(Target::Endpoint).collect(),
            connection: OpaqueArc::default(),
            hops: 1,
            patience: FORWARDED_ANSWER_TIMEOUT,
            security,
            whom: None,
            cluster: None,
            has_chosen: false,
            old_members: None,
            operator: None,
        }
    }

    /// Changes the time limit for each response.
    #[must_use]
    pub fn within(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Sets how often the request was forwarded, this time included.
    #[must_use]
    pub fn after_hops(self, hops: u32) -> Self {
        Self { hops, ..self }
    }

    /// Accepts only this controller, if the connection uses certificates.
    #[must_use]
    pub fn of(self, whom: ControllerId) -> Self {
        Self {
            whom: Some(whom),
            ..self
        }
    }

    /// Skips the controllers of other clusters.
    #[doc(hidden)]
    #[must_use]
    pub fn in_cluster(self, id: ClusterId) -> Self {
        let cluster = id.to_string().parse().ok();
        Self { cluster, ..self }
    }

    /// States the operator that the requests are forwarded for, and the controller that received them.
    #[must_use]
    pub fn on_behalf_of(self, operator: &str, through: ControllerId) -> Self {
        Self {
            operator: operator.parse().ok().map(|operator| (operator, through.get())),
            ..self
        }
    }

    /// The credentials that it connects with.
    pub const fn security(&self) -> &Security {
        &self.security
    }

    fn connected_to(&self) -> Option<Target> {
        self.connection().as_ref().map(|(target, _)| target.clone())
    }

    fn connection(&self) -> MutexGuard<'_, Connection> {
        self.connection.lock()
    }

    /// Returns the members, the leader and the version of the list.
    pub async fn status(&mut self) -> Result<StatusResponse, ClientError> {
        let status = self.ask_all(StatusRequest {}, calls::status).await?;
        self.old_members = Some(OldMembers::of(&status));
        Ok(status)
    }

    /// Starts a membership change. The last progress message contains `done`.
    pub async fn change(&mut self, change: ChangeRequest) -> Result<Progress<ChangeProgress>, ClientError> {
        let removed = match change.change {
            Some(Change::Remove(id)) => Some(id),
            _ => None,
        };
        self.refuse_old_leader(removed).await?;
        let stream = self.ask(change, calls::change).await?;
        self.progress(stream)
    }

    /// Reads or changes the definitions of services. From feature level 8 on.
    pub async fn define_service(
        &mut self,
        request: DefineServiceRequest,
    ) -> Result<DefineServiceResponse, ClientError> {
        if request.change.is_some() {
            self.refuse_old_leader(None).await?;
        }
        self.ask(request, calls::define_service).await
    }

    /// Returns the builds of all members, the feature level, and what prevents raising it.
    pub async fn upgrade(&mut self, request: UpgradeRequest) -> Result<UpgradeResponse, ClientError> {
        if !request.plan {
            return self.ask_all(request, calls::upgrade).await;
        }
        // A plan starts a trial on every member, and a member runs one at a time. So it goes to the best controller only.
        self.ask(request, calls::upgrade).await
    }

    /// Raises the feature level. The last progress message contains `done`.
    pub async fn finalize_upgrade(
        &mut self,
        request: FinalizeUpgradeRequest,
    ) -> Result<Progress<UpgradeProgress>, ClientError> {
        let stream = self.ask_to_change(request, calls::finalize_upgrade).await?;
        self.progress(stream)
    }

    fn progress<M>(&self, stream: Streaming<M>) -> Result<Progress<M>, ClientError> {
        let at = self.connected_to().ok_or(ClientError::NoTarget)?;
        Ok(Progress { at, stream })
    }

    /// Transfers the leadership, by default to the voter with the least lag. Returns the new leader.
    pub async fn transfer(&mut self, to: Option<ControllerId>) -> Result<Option<ControllerId>, ClientError> {
        let request = TransferRequest {
            to: to.map_or(0, ControllerId::get),
        };
        let answer = self.ask(request, calls::transfer).await?;
        Ok(ControllerId::new(answer.leader))
    }

    /// Returns one page of routers. Later pages come from the same controller as the first one.
    pub async fn list_routers(&mut self, page: ListRoutersRequest) -> Result<ListRoutersResponse, ClientError> {
        if page.after.is_empty() {
            return self.ask_all(page, calls::list_routers).await;
        }
        self.ask(page, calls::list_routers).await
    }

    /// Like [`Self::list_routers`], for the routers that match a filter.
    pub async fn find_routers(&mut self, request: FindRoutersRequest) -> Result<ListRoutersResponse, ClientError> {
        if request.after.is_empty() {
            return self.ask_all(request, calls::find_routers).await;
        }
        self.ask(request, calls::find_routers).await
    }

    /// Deletes a router's registration. Returns whether it was registered.
    pub async fn forget(&mut self, router: &RouterId) -> Result<bool, ClientError> {
        self.forget_and(router, false).await
    }

    /// Deletes a router's registration and bans it. Returns whether it was registered.
    pub async fn ban(&mut self, router: &RouterId) -> Result<bool, ClientError> {
        self.forget_and(router, true).await
    }

    /// Lifts the ban of a router. Returns whether it was banned.
    pub async fn allow(&mut self, router: &RouterId) -> Result<bool, ClientError> {
        let request = AllowRouterRequest { id: router.to_string() };
        let answer = self.ask_to_change(request, calls::allow_router).await?;
        Ok(answer.existed)
    }

    /// Bans an operator, or lifts the ban with `lift`. Returns whether that changed anything.
    pub async fn ban_admin(&mut self, admin: &AdminId, lift: bool) -> Result<bool, ClientError> {
        let request = BanAdminRequest {
            id: admin.to_string(),
            lift,
        };
        let answer = self.ask_to_change(request, calls::ban_admin).await?;
        Ok(answer.changed)
    }

    /// Offers the published list to routers that reject it, and asks them to accept it whatever they held before.
    /// Returns the routers that were asked.
    pub async fn reset_trust(&mut self, ids: Vec<String>) -> Result<ResetTrustResponse, ClientError> {
        let request = ResetTrustRequest { ids };
        self.ask_to_change(request, calls::reset_trust).await
    }

    /// Sets the replicated time back to the members' clocks.
    pub async fn reset_time(&mut self) -> Result<ResetTimeResponse, ClientError> {
        self.ask_to_change(ResetTimeRequest {}, calls::reset_time).await
    }

    /// Returns recent events of every controller that responds, and with `follow` also later ones.
    pub async fn events(&mut self, follow: bool) -> Result<EventStream, ClientError> {
        // This makes `ask` choose the controller again. The connected one may have been chosen for a response that it
        // only forwarded, and a controller that is cut off returns only its own events.
        self.has_chosen = false;
        let request = EventsRequest { follow };
        let stream = self.ask(request, calls::events).await?;
        let (at, _) = self.channel().await?;
        Ok(EventStream { at, stream })
    }

    /// Returns the replicated state as the pieces of a snapshot file. Afterwards the client only uses this controller,
    /// because no other one can continue the same download.
    pub async fn snapshot(&mut self, request: SaveSnapshotRequest) -> Result<Progress<SnapshotPiece>, ClientError> {
        let stream = self.ask(request, calls::save_snapshot).await?;
        let (at, _) = self.channel().await?;
        self.targets = vec![at.clone()];
        Ok(Progress { at, stream })
    }

    async fn forget_and(&mut self, router: &RouterId, ban: bool) -> Result<bool, ClientError> {
        let request = ForgetRouterRequest {
            id: router.to_string(),
            ban,
        };
        let answer = self.ask_to_change(request, calls::forget_router).await?;
        Ok(answer.existed)
    }

    /// Sends an operator's request to the controller with the best view, because the first that responds may be cut off.
    async fn ask<Q: Clone, A>(&mut self, question: Q, call: Call<Q, A>) -> Result<A, ClientError> {
        if self.targets.len() > 1 && self.hops == 0 && !self.has_chosen {
            self.connect_to_best_controller().await;
        }
        self.ask_connected(question, call).await
    }

    /// Makes a status request for its side effect: it connects this client to the controller with the best view.
    /// The box spares the compiler from looking into this future again for each kind of request.
    fn connect_to_best_controller(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // The request must not be forwarded, because a controller that is cut off may still reach the admin port of
            // the leader.
            self.hops = NO_HOPS_LEFT;
            let _ = self.status().await;
            self.hops = 0;
        })
    }

    /// Sends a request to the connected controller. A failed connection is replaced once. If the controller was
    /// removed, or its build does not support the request, another one is asked. Repeating a request is safe: a change
    /// that was already made is rejected the second time, and all other requests can be repeated.
    async fn ask_connected<Q: Clone, A>(&mut self, question: Q, call: Call<Q, A>) -> Result<A, ClientError> {
        let mut may_reconnect = true;
        loop {
            let (at, wire) = self.channel().await?;
            let request = Request::from_parts(self.metadata(), Extensions::new(), question.clone());
            match tokio::time::timeout(self.patience, call(wire, request)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => self.prepare_repeat(at, status, &mut may_reconnect).await?,
                Err(_) => return Err(self.give_up_waiting(at)),
            }
        }
    }

    fn metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(HOPS_METADATA, self.hops.into());
        metadata.insert(VERSION_METADATA, MetadataValue::from_static(SOFTWARE_VERSION));
        if let Some(cluster) = &self.cluster {
            metadata.insert(CLUSTER_METADATA, cluster.clone());
        }
        if let Some((operator, through)) = &self.operator {
            metadata.insert(OPERATOR_METADATA, operator.clone());
            metadata.insert(THROUGH_METADATA, (*through).into());
        }
        metadata
    }

    /// Prepares another connection after a failed request, or returns the error if no other connection can help.
    /// `may_reconnect` is true until this request has replaced a lost connection. If a controller refuses what another
    /// might accept, it is removed from `targets` for good, unless it is the last target.
    async fn prepare_repeat(
        &mut self,
        at: Target,
        status: Status,
        may_reconnect: &mut bool,
    ) -> Result<(), ClientError> {
        if *may_reconnect && lost(&status) {
            *may_reconnect = false;
            *self.connection() = None;
            return Ok(());
        }
        if reason_of(&status).is_some_and(others_may_know) && self.targets.len() > 1 {
            self.targets.retain(|target| *target != at);
            *self.connection() = None;
            return self.channel().await.map(drop).map_err(|_| refused(at, &status));
        }
        // Without the box, each kind of request would contain the types of a TLS handshake.
        let explained: BoxFuture<'_, _> = Box::pin(self.explained(refused(at, &status)));
        Err(explained.await)
    }

    /// Drops the connection, so that the next request opens a new one, and returns the error for the timeout.
    fn give_up_waiting(&self, at: Target) -> ClientError {
        *self.connection() = None;
        let message = format!("no response within {:?}", self.patience);
        ClientError::Broken { at, message }
    }

    /// Returns the current connection. If there is none, it connects to the first target that responds.
    fn channel(&mut self) -> BoxFuture<'_, Result<(Target, Wire<Channel>), ClientError>> {
        Box::pin(self.connected())
    }

    async fn connected(&mut self) -> Result<(Target, Wire<Channel>), ClientError> {
        if let Some(connected) = self.connection().clone() {
            return Ok(connected);
        }
        if self.targets.is_empty() {
            return Err(ClientError::NoTarget);
        }
        let attempts = self.targets.iter().map(|target| async {
            match self.connect_to(target).await {
                Ok(channel) => Ok((target.clone(), channel)),
                Err(why) => Err((target.clone(), why)),
            }
        });
        let (target, channel) = match stagger::first(futures::stream::iter(attempts), TARGETS).await {
            Ok((first, _)) => first,
            Err(tried) => return Err(self.explained(ClientError::Unreachable { tried }).await),
        };
        let wire = Wire::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        *self.connection() = Some((target.clone(), wire.clone()));
        Ok((target, wire))
    }

    async fn connect_to(&self, target: &Target) -> Result<Channel, String> {
        let is_forwarding = !matches!(self.hops, 0 | NO_HOPS_LEFT);
        if is_forwarding {
            // The client that waits for the forwarded response has a time limit that is shorter than a DNS lookup may
            // take.
            let dialed = tokio::time::timeout(FORWARDED_CONNECT_TIMEOUT, dial(&self.security, self.whom, target)).await;
            return dialed.unwrap_or_else(|_| Err(format!("no connection within {FORWARDED_CONNECT_TIMEOUT:?}")));
        }
        let channel = dial(&self.security, self.whom, target).await?;
        // If there are other controllers, first check that this one responds.
        if self.targets.len() > 1 {
            alive(channel).await
        } else {
            Ok(channel)
        }
    }
}

/// Whether another controller may be able to handle a request that this one rejected.
fn others_may_know(reason: &str) -> bool {
    [NOT_MEMBER, OTHER_CLUSTER, TOO_MANY_STREAMS, Denial::Unknown.code()].contains(&reason)
}

/// Whether the transport failed before the controller responded.
fn lost(status: &Status) -> bool {
    status.code() == Code::Unavailable && reason_of(status).is_none()
}

fn refused(at: Target, status: &Status) -> ClientError {
    let message = status.message().to_owned();
    if reason_of(status).is_none()
        && matches!(
            status.code(),
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown
        )
    {
        return ClientError::Broken { at, message };
    }
    let reason = reason_of(status).unwrap_or_default().to_owned();
    ClientError::Refused {
        at,
        reason,
        message,
        hint: hint_of(status).map(str::to_owned),
        code: status.code(),
    }
}
