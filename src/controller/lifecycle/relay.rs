//! The `Relay` service on the peer port, through which controllers ask each other for things outside Raft. These
//! include forwarded registrations and token redemptions, live sessions, events, state hashes, signatures of lists
//! (endorsements), results of health checks, and notices of removal. `proto/relay.proto` says what each call does, and
//! `transport::peers` has the calling side.
//!
//! Every call but `membership` first checks with `admit` which controller it comes from. `membership` is open to a
//! former member, which learns of its removal through it.

use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::join_all;
use tonic::{Request, Response, Status, async_trait};

use crate::admin::trust_resets;
use crate::admin::upgrade::Upgrade;
use crate::cluster::context::ControllerContext;
use crate::cluster::dialing;
use crate::cluster::endorsing::ListSigner;
use crate::events::cluster_events::ClusterEvents;
use crate::routers::enrolment::Enroller;
use crate::routers::registrar::{FORWARDED_MAX, Registrar};
use crate::transport::guard::caller;
use crate::transport::peers::{RELAY_MESSAGE_BYTES_MAX, Relayed};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;
use pilothouse_proto::relay::relay_server::{Relay, RelayServer};
use pilothouse_proto::relay::{
    CheckReport, CheckpointsRequest, CheckpointsResponse, DialRequest, DialResponse, EndorseRequest, EndorseResponse,
    EventsRequest, EventsResponse, MembershipRequest, MembershipResponse, RedeemTokenResponse, RelayRedeemToken,
    RelayRegister, RelayRegisterMany, RelayRegisterManyResponse, RelayResetTrust, RelayResetTrustResponse,
    RemovedRequest, RemovedResponse, SessionsRequest, SessionsResponse, TryLevelRequest, TryLevelResponse,
    TryServiceRequest, TryServiceResponse,
};
use pilothouse_proto::router::register_response::Effect;
use pilothouse_proto::router::{RegisterRequest, RegisterResponse};
use pilothouse_raft::codec::definitions::decode_service;
use pilothouse_raft::{Node, off_worker};
use pilothouse_rpc::convert::{InvalidRequest, registration, token, upgrade};
use pilothouse_rpc::errors::RegisterError;

/// Most sessions in one message. This stays well below a message's size limit, even with the longest ids and texts.
const SESSIONS_PER_MESSAGE: usize = 256;
/// Longest wait for a majority to confirm that this controller leads.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(800);

pub(crate) struct RelayService {
    pub(crate) registrar: Registrar,
    pub(crate) enroller: Enroller,
    pub(crate) context: ControllerContext,
    pub(crate) events: ClusterEvents,
    pub(crate) endorsing: Arc<ListSigner>,
    pub(crate) upgrade: Arc<Upgrade>,
}

impl RelayService {
    /// The service with its message limits.
    pub(crate) fn server(self) -> RelayServer<Self> {
        RelayServer::new(self)
            .max_decoding_message_size(RELAY_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(RELAY_MESSAGE_BYTES_MAX)
    }

    fn node(&self) -> &Node {
        self.context.serving.node()
    }

    /// Admits a caller by the rules for peers, and returns its id and its request.
    fn admit<Q: Relayed>(&self, request: Request<Q>) -> Result<(ControllerId, Q), Status> {
        let caller = caller(request.extensions());
        let mut request = request.into_inner();
        Ok((self.node().admit(&caller, request.header().as_ref())?, request))
    }

    /// Splits this controller's sessions into pages. The fields that describe the controller are repeated on each page.
    fn session_pages(&self, request: &SessionsRequest) -> Vec<SessionsResponse> {
        let mut whole = self.context.own_report(request);
        // `holders` counts the routers that hold the list with this index, or a newer one. The index 0 asks for no
        // count.
        whole.holders = (request.list_index > 0).then(|| self.context.publisher.holders(request.list_index));
        let mut live = take(&mut whole.sessions).into_iter();
        let mut ended = take(&mut whole.ended).into_iter();
        let mut watching = take(&mut whole.watching).into_iter();
        let mut watch_protocols = take(&mut whole.watch_protocols).into_iter();
        let longest = live.len().max(ended.len()).max(watching.len());
        let page_count = longest.div_ceil(SESSIONS_PER_MESSAGE).max(1);
        let mut pages = Vec::new();
        for _ in 0..page_count {
            pages.push(SessionsResponse {
                sessions: live.by_ref().take(SESSIONS_PER_MESSAGE).collect(),
                ended: ended.by_ref().take(SESSIONS_PER_MESSAGE).collect(),
                watching: watching.by_ref().take(SESSIONS_PER_MESSAGE).collect(),
                watch_protocols: watch_protocols.by_ref().take(SESSIONS_PER_MESSAGE).collect(),
                ..whole.clone()
            });
        }
        pages
    }

    /// Registers one router of a batch. Returns `None` if the registration is invalid or was refused. The sender then
    /// forwards it again alone, which gives it the reason.
    async fn register_in_batch(
        &self,
        wire: RegisterRequest,
        sender: ControllerId,
    ) -> Result<Option<Effect>, RegisterError> {
        let Ok(registration) = registration::from_wire(wire) else {
            return Ok(None);
        };
        // The 1 is the number of hops: a registration in a batch counts as forwarded once.
        match self.registrar.register_forwarded(registration, sender, 1).await {
            Ok((registered, _)) => Ok(Some(registration::effect(registered))),
            // The registration may have been written. The sender takes that into account only if the whole call fails.
            Err(undecided @ RegisterError::NoLeader { .. }) => Err(undecided),
            Err(_) => Ok(None),
        }
    }

    /// Rejects a request that only the leader may make, unless `sender` is the leader that this controller knows.
    fn require_leader(&self, sender: ControllerId) -> Result<(), Status> {
        if self.node().status().leader != Some(sender) {
            return Err(Status::permission_denied("this controller follows another leader"));
        }
        Ok(())
    }
}

#[async_trait]
impl Relay for RelayService {
    type SessionsStream = Pin<Box<dyn Stream<Item = Result<SessionsResponse, Status>> + Send>>;

    async fn register(&self, request: Request<RelayRegister>) -> Result<Response<RegisterResponse>, Status> {
        let (sender, request) = self.admit(request)?;
        let wire = request
            .request
            .ok_or_else(|| Status::invalid_argument("a relayed registration without content"))?;
        let registration = registration::from_wire(wire)?;
        // Zero hops is invalid: the forwarding controller counts itself.
        let (registered, cluster) = self
            .registrar
            .register_forwarded(registration, sender, request.hops.max(1))
            .await?;
        Ok(Response::new(registration::answer(registered, cluster)))
    }

    async fn register_many(
        &self,
        request: Request<RelayRegisterMany>,
    ) -> Result<Response<RelayRegisterManyResponse>, Status> {
        let (sender, request) = self.admit(request)?;
        if request.requests.len() > FORWARDED_MAX {
            return Err(Status::invalid_argument(format!(
                "more than {FORWARDED_MAX} registrations in one call"
            )));
        }
        let registrations = request
            .requests
            .into_iter()
            .map(|wire| self.register_in_batch(wire, sender));
        let mut effects = Vec::new();
        for outcome in join_all(registrations).await {
            // The default is `Effect::Unspecified`, which tells the sender to forward that registration alone.
            effects.push(outcome?.unwrap_or_default().into());
        }
        Ok(Response::new(RelayRegisterManyResponse { effects }))
    }

    async fn redeem_token(&self, request: Request<RelayRedeemToken>) -> Result<Response<RedeemTokenResponse>, Status> {
        let (_, request) = self.admit(request)?;
        let hops = request.hops.max(1);
        let judgement = self.enroller.redeem(&token::from_wire(request)?, hops).await;
        let judgement = judgement.ok_or_else(|| Status::unavailable("no leader is available to check the token"))?;
        Ok(Response::new(token::answer(judgement)))
    }

    async fn sessions(&self, request: Request<SessionsRequest>) -> Result<Response<Self::SessionsStream>, Status> {
        let (_, request) = self.admit(request)?;
        if request.confirm_leads {
            // A deposed leader may not know about it, and its applied index would be out of date.
            let confirmed = self.node().read_barrier(CONFIRMED_WITHIN).await;
            confirmed.map_err(|why| Status::failed_precondition(format!("this controller does not lead: {why}")))?;
        }
        // Listing thousands of sessions takes tens of milliseconds, which must not hold up Raft on this worker thread.
        let lists_all = !request.count_only && request.only.is_empty();
        let pages = if lists_all || request.list_index > 0 {
            off_worker(|| self.session_pages(&request))
        } else {
            self.session_pages(&request)
        };
        Ok(Response::new(Box::pin(futures::stream::iter(
            pages.into_iter().map(Ok),
        ))))
    }

    async fn checkpoints(&self, request: Request<CheckpointsRequest>) -> Result<Response<CheckpointsResponse>, Status> {
        self.admit(request)?;
        let answer = upgrade::checkpoints(&self.node().checkpoints().borrow());
        Ok(Response::new(answer))
    }

    async fn try_level(&self, request: Request<TryLevelRequest>) -> Result<Response<TryLevelResponse>, Status> {
        let (_, request) = self.admit(request)?;
        let level = FeatureLevel::new(request.level).ok_or(InvalidRequest::Level)?;
        Ok(Response::new(self.upgrade.try_level(level).await))
    }

    async fn events(&self, request: Request<EventsRequest>) -> Result<Response<EventsResponse>, Status> {
        let (_, request) = self.admit(request)?;
        Ok(Response::new(self.events.after(&request)))
    }

    async fn endorse(&self, request: Request<EndorseRequest>) -> Result<Response<EndorseResponse>, Status> {
        let (sender, request) = self.admit(request)?;
        Ok(Response::new(off_worker(|| self.endorsing.endorse(sender, request))))
    }

    async fn membership(&self, request: Request<MembershipRequest>) -> Result<Response<MembershipResponse>, Status> {
        let request = request.into_inner();
        let is_own_cluster = self
            .node()
            .me()
            .cluster
            .is_some_and(|(own, _)| own.to_bytes()[..] == request.cluster_id);
        let removed = is_own_cluster
            && ControllerId::new(request.id).is_some_and(|id| {
                self.node()
                    .read(|state| state.identity_status(&Role::Controller(id), None).retired)
            });
        Ok(Response::new(MembershipResponse { removed }))
    }

    async fn reset_trust(
        &self,
        request: Request<RelayResetTrust>,
    ) -> Result<Response<RelayResetTrustResponse>, Status> {
        let (_, request) = self.admit(request)?;
        let ids = trust_resets::here(&self.context.publisher, &request.ids);
        Ok(Response::new(RelayResetTrustResponse { ids }))
    }

    async fn dial(&self, request: Request<DialRequest>) -> Result<Response<DialResponse>, Status> {
        let (sender, request) = self.admit(request)?;
        self.require_leader(sender)?;
        Ok(Response::new(dialing::answer(self.node(), &request).await?))
    }

    async fn exchange_checks(&self, request: Request<CheckReport>) -> Result<Response<CheckReport>, Status> {
        let (sender, report) = self.admit(request)?;
        Ok(Response::new(
            self.context.applications.checker.exchange(sender, &report)?,
        ))
    }

    async fn try_service(&self, request: Request<TryServiceRequest>) -> Result<Response<TryServiceResponse>, Status> {
        let (sender, request) = self.admit(request)?;
        self.require_leader(sender)?;
        let decoded = decode_service(request.definition.unwrap_or_default());
        let (name, definition) = decoded.map_err(|why| Status::invalid_argument(why.to_string()))?;
        Ok(Response::new(
            self.context.applications.checker.try_service(&name, &definition).await,
        ))
    }

    async fn removed(&self, request: Request<RemovedRequest>) -> Result<Response<RemovedResponse>, Status> {
        let (sender, _) = self.admit(request)?;
        let own = self.node().me().id;
        if !self.node().read(|state| state.accepts_removal_notice(own, sender)) {
            return Err(Status::permission_denied("only a member can report a removal"));
        }
        // A controller that hears a leader believes the notice only from that leader. If a refused notice is true after
        // all, the leader stops calling this controller, and `cluster::removal` then asks the voters.
        if self.node().live_leader().is_some_and(|leader| leader != sender) {
            return Err(Status::permission_denied("this controller follows another leader"));
        }
        tracing::info!(by = %sender, "a peer reported that this controller was removed from the cluster");
        self.context.serving.remove();
        Ok(Response::new(RemovedResponse {}))
    }
}
