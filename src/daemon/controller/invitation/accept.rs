//! Asks the cluster whether an invitation may be used on this host.
//!
//! The keys in an invitation of `cluster invite` are encrypted. The cluster keeps the opener, and releases it to the
//! first host that presents the invitation's token and answers at the invited address. A controller's first start asks
//! for it here, before the host has a key of its own.
//!
//! Terms: opener in `tls/enrolment/invitation.rs`.

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::first_start::patiently;
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::access::Caller;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::text::excerpt;
use pilothouse_domain::token::TokenRefusal;
use pilothouse_proto::enrolment::AcceptRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_router::{Connector as _, TcpConnector};
use pilothouse_rpc::errors::{NOT_REACHED, OUTDATED_INVITATION};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_rpc::status::{is_not_ready, reason_of};
use pilothouse_tls::enrolment::invitation::{InvitationFile, host_sha256};
use pilothouse_tls::files::store::unix_now;
use pilothouse_tls::rotation::Statement;
use pilothouse_tls::{BootstrapClient, ListenerKind, Security};

const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Longest wait for an answer. A controller first dials this host, and then waits for a leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(18);
/// Members dial a missing controller more often than this.
pub(crate) const CALLED_WITHIN: Duration = Duration::from_secs(4);
/// A controller that has just started gets about 6 s to catch up.
const NOT_READY_RETRIES_MAX: u32 = 6;
const MESSAGE_CHARS_MAX: usize = 300;
pub(crate) const INVITE_AGAIN: &str = "create another one with `pilothouse cluster invite`";

/// Asks the controllers for the opener, and keeps asking while the failure may end by itself. Success uses the
/// invitation up, except that a host with the same `host` may ask again.
///
/// `host` is the random number that identifies this host. Meanwhile `peer_port` sends the hash of that number to each
/// caller, which shows a controller that the invited address leads to this host.
pub(crate) async fn redeem_invitation(
    file: &InvitationFile,
    host: &[u8],
    peer_port: TcpListener,
    console: Console,
) -> Result<Vec<u8>, Failure> {
    let token: JoinToken = file
        .token
        .parse()
        .map_err(|why| Failure::new(format!("its token {why}")))?;
    let answering = async {
        loop {
            if let Ok((mut caller, _)) = peer_port.accept().await {
                _ = caller.write_all(&host_sha256(host)).await;
            }
        }
    };
    tokio::select! {
        opened = patiently(console, async || ask_each(file, &token, host).await) => opened,
        never = answering => never,
    }
}

/// Asks the controllers in the token one after the other, until one releases the opener or refuses for good.
async fn ask_each(file: &InvitationFile, token: &JoinToken, host: &[u8]) -> Result<Vec<u8>, Failure> {
    let pinned =
        BootstrapClient::with_pinned_issuers(token.trust_domain.clone(), &file.ca_controllers, &token.ca_sha256);
    let (client, _) = pinned.map_err(|_| Failure::new("it is from another cluster's CA").hint(INVITE_AGAIN))?;
    let request = AcceptRequest {
        token_id: token.id.to_bytes().into(),
        secret: token.secret.bytes().into(),
        host: host.into(),
        // This is the number of the signed statement of trusted CAs in the invitation, or 0 without a statement. A
        // controller with a newer statement refuses the invitation.
        anchors: Some(Statement::in_file(&file.ca_controllers).map_or(0, |stated| stated.number())),
    };
    let mut attempts = String::new();
    // Whether a controller does not know the token, and whether another knows it but does not reach this host.
    let mut is_unknown = false;
    let mut is_known = false;
    for at in &token.controllers {
        let refusal = match ask_when_ready(&Security::Bootstrap(client.clone()), at, &request).await {
            Ok(opener) => return Ok(opener),
            Err(refusal) => refusal,
        };
        if reason_of(&refusal) == Some(OUTDATED_INVITATION) {
            return Err(Failure::new("a CA was replaced after it was made")
                .hint(format!("revoke it (`pilothouse token list`), and {INVITE_AGAIN}")));
        }
        is_known |= reason_of(&refusal) == Some(NOT_REACHED);
        match reason_of(&refusal).and_then(TokenRefusal::from_public_code) {
            Some(TokenRefusal::Used) => {
                return Err(
                    Failure::new("another host has used it, or this one before its files were deleted").hint(format!(
                        "{}; if its files are lost, remove that controller, and {INVITE_AGAIN}",
                        homes::of_another_user(homes::CONTROLLER)
                    )),
                );
            }
            Some(TokenRefusal::Expired) => return Err(ended(file)),
            // The next controller is asked, because this one may lag behind.
            Some(_) => is_unknown = true,
            None => {}
        }
        attempts += &format!("\n  {at}: {}", excerpt(refusal.message(), MESSAGE_CHARS_MAX));
    }
    if (is_unknown && !is_known) || file.expires_s <= unix_now().cast_unsigned() {
        return Err(ended(file));
    }
    let hint = format!(
        "this attempt has not used it up: check that this is the invited host, and that it and the controllers of its \
         cluster reach each other, with no proxy that changes TLS; if all of those were replaced since, invite it again; {}",
        homes::of_another_user(homes::CONTROLLER)
    );
    Err(
        Failure::new(format!("no controller has accepted the invitation{attempts}"))
            .passing()
            .hint(hint),
    )
}

/// The failure for an invitation that has expired, or that the cluster does not know.
fn ended(file: &InvitationFile) -> Failure {
    let is_over = file.expires_s <= unix_now().cast_unsigned();
    let reason = if is_over {
        "it has expired"
    } else {
        "it was revoked, or the cluster was restored or founded again"
    };
    Failure::new(reason).hint(format!(
        "{}; otherwise {INVITE_AGAIN}",
        homes::of_another_user(homes::CONTROLLER)
    ))
}

async fn ask_when_ready(security: &Security, at: &Endpoint, request: &AcceptRequest) -> Result<Vec<u8>, tonic::Status> {
    let mut answer = ask(security.clone(), at, request.clone()).await;
    for retry in 0..NOT_READY_RETRIES_MAX {
        if answer.as_ref().is_err_and(is_not_ready) {
            sleep(delay(Backoff::DIAL, retry, rand::random())).await;
            answer = ask(security.clone(), at, request.clone()).await;
        }
    }
    answer
}

async fn ask(security: Security, at: &Endpoint, request: AcceptRequest) -> Result<Vec<u8>, tonic::Status> {
    let connected = TcpConnector(security).connect(at.clone(), CONNECT_WITHIN).await;
    let connected = connected.map_err(|why| tonic::Status::unavailable(why.to_string()))?;
    let mut client = EnrolmentClient::new(connected.channel);
    let answer = timeout(ANSWER_WITHIN, client.accept(request)).await;
    let response = answer.map_err(|_| tonic::Status::deadline_exceeded("no response"))??;
    Ok(response.into_inner().opener)
}

/// Waits up to [`CALLED_WITHIN`] for a controller of the same CA to dial this host, which shows that its cluster still
/// runs.
pub(crate) async fn calling_member(security: &Security, peer_port: TcpListener) -> Option<Caller> {
    let deadline = Instant::now() + CALLED_WITHIN;
    let called = async {
        // On a slow host, a handshake that began in time ends after the deadline.
        while let Ok(accepted) = timeout_at(deadline, peer_port.accept()).await {
            let Ok((stream, _)) = accepted else { continue };
            if let Ok(Ok((_, caller))) = timeout(CONNECT_WITHIN, security.accept(ListenerKind::Peer, stream)).await {
                return Some(caller);
            }
        }
        None
    };
    timeout(ANSWER_WITHIN, called).await.ok().flatten()
}
