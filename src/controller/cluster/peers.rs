//! Requests to other controllers outside Raft, on their peer ports. `relay` serves them.

use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Request, Status};

use pilothouse_domain::access::Denial;
use pilothouse_domain::command::{Registration, RegistrationEffect};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::state_digest::Checkpoints;
use pilothouse_domain::token::{Redemption, RedemptionKind, TokenRefusal};
use pilothouse_proto::peer::Header;
use pilothouse_proto::relay::relay_client::RelayClient;
use pilothouse_proto::relay::{
    CheckpointsRequest, EndorseRequest, EndorseResponse, EventsRequest, EventsResponse, MembershipRequest,
    RelayRegister, RelayRegisterMany, RelayResetTrust, RemovedRequest, SessionsRequest, SessionsResponse,
    TryLevelRequest, TryLevelResponse,
};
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

/// Asks a member, over the connection that Raft keeps to it. Returns the member's own status, or `Unavailable` if there
/// is no response in time.
async fn ask<T, F: Future<Output = Result<T, Status>>>(
    node: &Node,
    member: ControllerId,
    within: Duration,
    question: impl FnOnce(RelayClient<Channel>, Header) -> F,
) -> Result<T, Status> {
    let (record, channel) = node.channel_to(member).map_err(|why| unreachable(member, &why))?;
    let answer = tokio::time::timeout(within, question(client(channel), node.header_to(&record))).await;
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
    let answer = ask(node, to, within, |mut client, header| async move {
        let wire = registration::to_wire(registration);
        let mut request = Request::new(RelayRegister {
            header: Some(header),
            hops,
            request: Some(wire),
        });
        request.set_timeout(within);
        Ok(client.register(request).await?.into_inner())
    });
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
    let answer = ask(node, to, within, |mut client, header| async move {
        let mut request = Request::new(RelayRegisterMany {
            header: Some(header),
            requests,
        });
        request.set_timeout(within);
        Ok(client.register_many(request).await?.into_inner())
    });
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
    let answer = ask(node, to, within, |mut client, header| async move {
        let mut request = Request::new(token::to_wire(redemption, Some(header), hops));
        request.set_timeout(within);
        Ok(client.redeem_token(request).await?.into_inner())
    });
    match answer.await {
        Ok(answer) => token::answer_from_wire(&answer),
        Err(status) => {
            tracing::debug!(%to, error = status.message(), "could not redeem the token there; will try again");
            None
        }
    }
}

/// The live sessions of a controller, or only their number.
pub(crate) async fn sessions(
    node: &Node,
    of: ControllerId,
    request: SessionsRequest,
    within: Duration,
) -> Result<SessionsResponse, Status> {
    if request.count_only {
        return first_page(node, of, request, within).await;
    }
    // A busy controller needs longer for thousands of sessions. It gets that time if it still answers a short request.
    let probing = async {
        tokio::time::sleep(within / 4).await;
        first_page(node, of, count_request(), within * 3 / 4).await
    };
    tokio::select! {
        listed = all_pages(node, of, request) => listed,
        Err(silent) = probing => Err(silent),
    }
}

/// Asks a controller only about itself.
pub(crate) fn count_request() -> SessionsRequest {
    SessionsRequest {
        count_only: true,
        ..Default::default()
    }
}

async fn all_pages(node: &Node, of: ControllerId, request: SessionsRequest) -> Result<SessionsResponse, Status> {
    ask(node, of, LISTING_TIMEOUT, |mut client, header| async move {
        let mut pages = client
            .sessions(SessionsRequest {
                header: Some(header),
                ..request
            })
            .await?
            .into_inner();
        let mut all = pages.message().await?.unwrap_or_default();
        while let Some(mut page) = pages.message().await? {
            all.sessions.append(&mut page.sessions);
            all.ended.append(&mut page.ended);
            all.watching.append(&mut page.watching);
        }
        Ok(all)
    })
    .await
}

/// The first page of sessions, which also describes the controller.
async fn first_page(
    node: &Node,
    of: ControllerId,
    request: SessionsRequest,
    within: Duration,
) -> Result<SessionsResponse, Status> {
    let page = ask(node, of, within, |mut client, header| async move {
        client
            .sessions(SessionsRequest {
                header: Some(header),
                ..request
            })
            .await?
            .into_inner()
            .message()
            .await
    });
    page.await?.ok_or_else(|| unreachable(of, &"its response is empty"))
}

/// How many routers are connected to a controller, and how many of them hold a list. Both are 0 for an older build,
/// which does not report them. `None` if the controller does not respond.
pub(crate) async fn holders(node: &Node, of: ControllerId, list_index: u64, within: Duration) -> Option<(u64, u64)> {
    let request = SessionsRequest {
        count_only: true,
        list_index,
        ..Default::default()
    };
    let page = first_page(node, of, request, within).await.ok()?;
    Some(page.holders.map_or((0, 0), |holders| (page.count, holders)))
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

/// The newest state hashes of a controller. `Unimplemented` if its build has none.
pub(crate) async fn checkpoints(node: &Node, of: ControllerId, within: Duration) -> Result<Checkpoints, Status> {
    let answer = ask(node, of, within, |mut client, header| async move {
        Ok(client
            .checkpoints(CheckpointsRequest { header: Some(header) })
            .await?
            .into_inner())
    });
    Ok(upgrade::checkpoints_from_wire(answer.await?))
}

/// Asks a controller to try a feature level on a copy of its state. `Unimplemented` if its build cannot do this.
pub(crate) async fn try_level(
    node: &Node,
    of: ControllerId,
    level: FeatureLevel,
    within: Duration,
) -> Result<TryLevelResponse, Status> {
    ask(node, of, within, |mut client, header| async move {
        let request = TryLevelRequest {
            header: Some(header),
            level: level.get(),
        };
        Ok(client.try_level(request).await?.into_inner())
    })
    .await
}

/// The events of a controller after the positions in the request. An older build returns `Unimplemented`.
pub(crate) async fn events(
    node: &Node,
    of: ControllerId,
    request: EventsRequest,
    within: Duration,
) -> Result<EventsResponse, Status> {
    ask(node, of, within, |mut client, header| async move {
        Ok(client
            .events(EventsRequest {
                header: Some(header),
                ..request
            })
            .await?
            .into_inner())
    })
    .await
}

/// Exchanges endorsements with a controller.
pub(crate) async fn endorse(
    node: &Node,
    with: ControllerId,
    request: EndorseRequest,
    within: Duration,
) -> Result<EndorseResponse, Status> {
    ask(node, with, within, |mut client, header| async move {
        Ok(client
            .endorse(EndorseRequest {
                header: Some(header),
                ..request
            })
            .await?
            .into_inner())
    })
    .await
}

/// Asks a controller to offer its list again to those of these routers that have a session with it.
pub(crate) async fn reset_trust(
    node: &Node,
    of: ControllerId,
    ids: Vec<String>,
    within: Duration,
) -> Result<Vec<String>, Status> {
    ask(node, of, within, |mut client, header| async move {
        Ok(client
            .reset_trust(RelayResetTrust {
                header: Some(header),
                ids,
            })
            .await?
            .into_inner()
            .ids)
    })
    .await
}

/// Whether another controller reports that this one was removed.
pub(crate) async fn reports_removal(node: &Node, other: ControllerId, within: Duration) -> bool {
    let me = node.me();
    let (Some(id), Some((cluster, _))) = (me.id, me.cluster) else {
        return false;
    };
    let request = MembershipRequest {
        cluster_id: cluster.to_bytes().to_vec(),
        id: id.get(),
    };
    let answer = ask(node, other, within, |mut client, _| async move {
        Ok(client.membership(request).await?.into_inner().removed)
    });
    match answer.await {
        Ok(removed) => removed,
        // The certificate of a removed controller is rejected for every request, this one included.
        Err(status) => reason_of(&status) == Some(Denial::Retired.code()),
    }
}

/// Notifies a controller of its removal. It is no longer a member, so its last record provides the addresses.
pub(crate) async fn notify_removed(node: &Node, member: &Member) -> Result<(), Status> {
    let mut last = unreachable(member.id, &"it has no address");
    for address in &member.peer {
        let header = Some(node.header_to(member));
        let notify = async {
            client(node.channel_at(address, member.id))
                .removed(RemovedRequest { header })
                .await
        };
        match tokio::time::timeout(NOTIFY_WITHIN, notify).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => last = status,
            Err(_) => last = unreachable(member.id, &"no response in time"),
        }
    }
    Err(last)
}
