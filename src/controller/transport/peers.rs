//! Sends requests to other controllers outside Raft, on their peer ports. `lifecycle/relay.rs` serves them.
//!
//! In the functions here, `within` is the time that the other controller has to respond. `hops` is how often a request
//! has been forwarded, which keeps it from circling between controllers.

use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use pilothouse_domain::access::Denial;
use pilothouse_domain::command::{Registration, RegistrationEffect};
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::state_digest::Checkpoints;
use pilothouse_domain::token::{Redemption, RedemptionKind, TokenRefusal};
use pilothouse_proto::peer::Header;
use pilothouse_proto::relay::relay_client::RelayClient;
use pilothouse_proto::relay::{
    self, CheckpointsRequest, MembershipRequest, RelayRegister, RelayRegisterMany, RemovedRequest, SessionsRequest,
    SessionsResponse,
};
use pilothouse_proto::router::RegisterResponse;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::{registration, token, upgrade};
use pilothouse_rpc::status::reason_of;

/// Largest message in bytes, in both directions.
pub(crate) const RELAY_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Longest wait for a removed controller to confirm the notice.
const NOTIFY_WITHIN: Duration = Duration::from_secs(2);
/// Longest wait for all sessions of a controller that responds.
const LISTING_TIMEOUT: Duration = Duration::from_secs(8);

fn client(channel: Channel) -> RelayClient<Channel> {
    RelayClient::new(channel)
        .max_decoding_message_size(RELAY_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RELAY_MESSAGE_BYTES_MAX)
}

fn unreachable(id: ControllerId, why: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("controller {id} cannot be reached: {why}"))
}

/// A request of the gRPC service `Relay`, which only a member may send. `ask` fills in its header.
pub(crate) trait Relayed: Sized {
    type Answer;

    fn header(&mut self) -> &mut Option<Header>;

    fn send(
        client: RelayClient<Channel>,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Answer>, Status>> + Send;
}

macro_rules! relayed {
    ($($rpc:ident($question:ty) -> $answer:ty;)+) => {
        $(impl Relayed for $question {
            type Answer = $answer;

            fn header(&mut self) -> &mut Option<Header> {
                &mut self.header
            }

            async fn send(mut client: RelayClient<Channel>, request: Request<Self>) -> Result<Response<$answer>, Status> {
                client.$rpc(request).await
            }
        })+
    };
}

relayed! {
    register(RelayRegister) -> RegisterResponse;
    register_many(RelayRegisterMany) -> relay::RelayRegisterManyResponse;
    redeem_token(relay::RelayRedeemToken) -> relay::RedeemTokenResponse;
    sessions(SessionsRequest) -> Streaming<SessionsResponse>;
    checkpoints(CheckpointsRequest) -> relay::CheckpointsResponse;
    try_level(relay::TryLevelRequest) -> relay::TryLevelResponse;
    events(relay::EventsRequest) -> relay::EventsResponse;
    endorse(relay::EndorseRequest) -> relay::EndorseResponse;
    reset_trust(relay::RelayResetTrust) -> relay::RelayResetTrustResponse;
    dial(relay::DialRequest) -> relay::DialResponse;
    exchange_checks(relay::CheckReport) -> relay::CheckReport;
    try_service(relay::TryServiceRequest) -> relay::TryServiceResponse;
    removed(RemovedRequest) -> relay::RemovedResponse;
}

/// Asks a member, over the connection that Raft keeps to it. Returns the member's own status, which is `Unimplemented`
/// if its build lacks the request, or `Unavailable` if there is no response in time.
pub(crate) async fn ask<Q: Relayed>(
    node: &Node,
    member: ControllerId,
    mut question: Q,
    within: Duration,
) -> Result<Q::Answer, Status> {
    let (record, channel) = node.channel_to(member).map_err(|why| unreachable(member, &why))?;
    *question.header() = Some(node.header_to(&record));
    let mut request = Request::new(question);
    request.set_timeout(within);
    Ok(in_time(member, within, Q::send(client(channel), request))
        .await?
        .into_inner())
}

async fn in_time<T>(
    member: ControllerId,
    within: Duration,
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(within, answer).await;
    answer.unwrap_or_else(|_| Err(unreachable(member, &"no response in time")))
}

/// Forwards a router's registration to controller `to`.
pub(crate) async fn register(
    node: &Node,
    to: ControllerId,
    registration: &Registration,
    hops: u32,
    within: Duration,
) -> Result<(RegistrationEffect, ClusterId), Status> {
    let request = RelayRegister {
        header: None,
        hops,
        request: Some(registration::to_wire(registration)),
    };
    let answer = ask(node, to, request, within);
    registration::answer_from_wire(&answer.await?).ok_or_else(|| unreachable(to, &"its response is empty"))
}

/// Forwards several registrations. Returns the effect of each, or `None` if it has to be forwarded alone.
pub(crate) async fn register_many<'r>(
    node: &Node,
    to: ControllerId,
    registrations: impl Iterator<Item = &'r Registration>,
    within: Duration,
) -> Result<Vec<Option<RegistrationEffect>>, Status> {
    let requests = registrations.map(registration::to_wire).collect();
    let answer = ask(node, to, RelayRegisterMany { header: None, requests }, within);
    Ok(answer.await?.effects().map(registration::effect_from_wire).collect())
}

/// Forwards the redemption of a token. Returns `None` if that controller could not decide.
pub(crate) async fn redeem_token(
    node: &Node,
    to: ControllerId,
    redemption: &Redemption,
    hops: u32,
    within: Duration,
) -> Option<Result<RedemptionKind, TokenRefusal>> {
    match ask(node, to, token::to_wire(redemption, None, hops), within).await {
        Ok(answer) => token::answer_from_wire(&answer),
        Err(status) => {
            tracing::debug!(%to, error = status.message(), "could not redeem the token there; will try again");
            None
        }
    }
}

/// The live sessions of a controller, or only their number. A full listing may take longer than `within`, up to
/// `LISTING_TIMEOUT`.
pub(crate) async fn sessions(
    node: &Node,
    member: ControllerId,
    request: SessionsRequest,
    within: Duration,
) -> Result<SessionsResponse, Status> {
    if request.count_only {
        return first_page(node, member, request, within).await;
    }
    // A busy controller needs longer for thousands of sessions. It gets that time if it still answers a short request.
    let probing = async {
        tokio::time::sleep(within / 4).await;
        first_page(node, member, count_request(), within * 3 / 4).await
    };
    // If the short request succeeds, its pattern does not match, and the listing goes on.
    tokio::select! {
        listed = all_pages(node, member, request) => listed,
        Err(silent) = probing => Err(silent),
    }
}

/// The request for a controller's description of itself, which has the number of its sessions but does not list them.
pub(crate) fn count_request() -> SessionsRequest {
    SessionsRequest {
        count_only: true,
        ..Default::default()
    }
}

async fn all_pages(node: &Node, member: ControllerId, request: SessionsRequest) -> Result<SessionsResponse, Status> {
    in_time(member, LISTING_TIMEOUT, async {
        let mut pages = ask(node, member, request, LISTING_TIMEOUT).await?;
        let mut whole = pages.message().await?.unwrap_or_default();
        while let Some(mut page) = pages.message().await? {
            whole.sessions.append(&mut page.sessions);
            whole.ended.append(&mut page.ended);
            whole.watching.append(&mut page.watching);
            whole.watch_protocols.append(&mut page.watch_protocols);
        }
        Ok(whole)
    })
    .await
}

/// The first page of sessions, which also describes the controller.
async fn first_page(
    node: &Node,
    member: ControllerId,
    request: SessionsRequest,
    within: Duration,
) -> Result<SessionsResponse, Status> {
    let page = in_time(member, within, async {
        ask(node, member, request, within).await?.message().await
    });
    page.await?.ok_or_else(|| unreachable(member, &"its response is empty"))
}

/// How many routers are connected to a controller, and how many of them hold the list with the index `list_index` or a
/// newer one. `None` if the controller does not respond.
pub(crate) async fn holders(
    node: &Node,
    member: ControllerId,
    list_index: u64,
    within: Duration,
) -> Option<(u64, u64)> {
    let request = SessionsRequest {
        count_only: true,
        list_index,
        ..Default::default()
    };
    let page = first_page(node, member, request, within).await.ok()?;
    Some((page.count, page.holders?))
}

/// The index that a leader has applied, after a majority has confirmed that it leads.
pub(crate) async fn applied_by_leader(node: &Node, leader: ControllerId, within: Duration) -> Result<u64, Status> {
    let request = SessionsRequest {
        count_only: true,
        confirm_leads: true,
        ..Default::default()
    };
    Ok(first_page(node, leader, request, within).await?.applied_index)
}

/// The newest state hashes of a controller.
pub(crate) async fn checkpoints(node: &Node, member: ControllerId, within: Duration) -> Result<Checkpoints, Status> {
    let answer = ask(node, member, CheckpointsRequest::default(), within);
    Ok(upgrade::checkpoints_from_wire(answer.await?))
}

/// Whether another controller reports that this one was removed; `false` also if it cannot be asked.
pub(crate) async fn reports_removal(node: &Node, other: ControllerId, within: Duration) -> bool {
    let me = node.me();
    let (Some(id), Some((cluster, _))) = (me.id, me.cluster) else {
        return false;
    };
    let request = MembershipRequest {
        cluster_id: cluster.to_bytes().to_vec(),
        id: id.get(),
    };
    let Ok((_, channel)) = node.channel_to(other) else {
        return false;
    };
    match in_time(other, within, client(channel).membership(request)).await {
        Ok(answer) => answer.into_inner().removed,
        // The certificate of a removed controller is rejected for every request, this one included.
        Err(status) => reason_of(&status) == Some(Denial::Retired.code()),
    }
}

/// Notifies a controller of its removal. It is no longer a member, so its last record provides the addresses.
pub(crate) async fn notify_removed(node: &Node, member: &Member) -> Result<(), Status> {
    let mut last = unreachable(member.id, &"it has no address");
    for address in &member.peer {
        let header = Some(node.header_to(member));
        let mut client = client(node.channel_at(address, member.id));
        match in_time(member.id, NOTIFY_WITHIN, client.removed(RemovedRequest { header })).await {
            Ok(_) => return Ok(()),
            Err(status) => last = status,
        }
    }
    Err(last)
}
