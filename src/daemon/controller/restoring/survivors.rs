//! Looks for controllers that a restore on this host would leave behind. It asks every known peer address, and listens
//! for members that it does not know: they dial the address of a member that they miss.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};

use crate::controller::invitation::accept::CALLED_WITHIN;
use pilothouse_console::restoring::answers::ANSWER_TIMEOUT;
use pilothouse_console::restoring::answers::LivingController;
use pilothouse_controller::Dialer;
use pilothouse_domain::access::Caller;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::principal::Role;
use pilothouse_raft::recovery::identify;
use pilothouse_raft::{Dial, PeerError};
use pilothouse_tls::{ListenerKind, Security};

/// Longest time for a caller's handshake and its first request.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Most connections that are examined. A few members make far fewer in [`CALLED_WITHIN`].
const CALLS_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Survivors {
    /// The controllers that have responded as members of a cluster, or have dialed this host. The caller decides
    /// whether they forbid the restore.
    pub(super) answers: Vec<LivingController>,
    /// A sign that a cluster knows the id of this invitation, which must then have been used before.
    pub(super) earlier_use: Option<String>,
    /// The controllers that have named their cluster.
    identified: BTreeSet<ControllerId>,
}

/// A connection from a controller of the same CA.
struct Call {
    caller: ControllerId,
    from: SocketAddr,
    /// Whether the caller has sent data after the handshake, which shows that it knows this host's id. A member checks
    /// the id in this host's certificate, and hangs up without a request if it wanted another controller.
    has_request: bool,
}

enum Response {
    Member(ControllerId, ClusterId),
    /// The cluster has had a member with the id in this host's certificate, and has removed it.
    HasRemovedThisId,
}

/// Asks `peers` for their cluster, and listens on `peer_port` for a few seconds. `security` has the invitation's
/// certificate.
pub(super) async fn find(security: &Security, peers: BTreeSet<Endpoint>, peer_port: TcpListener) -> Survivors {
    // A connection does not reveal the caller's own peer port, so callers are asked at the same port as this host's.
    let usual_port = peer_port.local_addr().map_or(0, |address| address.port());
    let (responses, calls) = tokio::join!(ask_all(security, &peers), listen(security, peer_port));
    let mut survivors = Survivors::default();
    survivors.add(responses);

    let mut callers = BTreeMap::new();
    for call in calls {
        if call.has_request {
            survivors.earlier_use = Some(format!("controller {} calls this host as a member", call.caller));
        }
        if !survivors.identified.contains(&call.caller) {
            callers.insert(call.caller, SocketAddr::new(call.from.ip().to_canonical(), usual_port));
        }
    }
    // Only its response tells whether a caller belongs to the snapshot's cluster.
    let return_addresses = callers
        .values()
        .flat_map(|address| format!("https://{address}").parse());
    survivors.add(ask_all(security, &return_addresses.collect()).await);
    for (caller, address) in callers {
        if !survivors.identified.contains(&caller) {
            survivors.answers.push(LivingController {
                sign: format!("controller {caller} dials this host from {}", address.ip()),
                cluster: None,
            });
        }
    }
    survivors
}

impl Survivors {
    fn add(&mut self, responses: Vec<(Endpoint, Response)>) {
        for (peer, response) in responses {
            match response {
                Response::Member(id, cluster) => {
                    self.identified.insert(id);
                    self.answers.push(LivingController {
                        sign: format!("controller {id} answers at {peer}"),
                        cluster: Some(cluster),
                    });
                }
                Response::HasRemovedThisId => {
                    self.earlier_use = Some(format!("the cluster at {peer} has removed its controller"));
                }
            }
        }
    }
}

async fn ask_all(security: &Security, peers: &BTreeSet<Endpoint>) -> Vec<(Endpoint, Response)> {
    let dialer: Arc<dyn Dial> = Arc::new(Dialer(security.clone()));
    let questions = peers.iter().map(|peer| ask(&dialer, peer));
    join_all(questions).await.into_iter().flatten().collect()
}

async fn ask(dialer: &Arc<dyn Dial>, peer: &Endpoint) -> Option<(Endpoint, Response)> {
    let response = match timeout(ANSWER_TIMEOUT, identify(dialer, peer)).await.ok()? {
        Ok(record) => {
            // A controller without data has no cluster, and nothing to lose.
            let (cluster, _) = record.cluster?;
            Response::Member(record.id?, cluster)
        }
        Err(PeerError::Retired { .. }) => Response::HasRemovedThisId,
        Err(_) => return None,
    };
    Some((peer.clone(), response))
}

/// Examines the connections side by side, so that a silent one hides no member.
async fn listen(security: &Security, peer_port: TcpListener) -> Vec<Call> {
    let deadline = Instant::now() + CALLED_WITHIN;
    let mut examinations = Vec::new();
    while examinations.len() < CALLS_MAX
        && let Ok(accepted) = timeout_at(deadline, peer_port.accept()).await
    {
        if let Ok((stream, from)) = accepted {
            examinations.push(tokio::spawn(timeout(
                CALL_TIMEOUT,
                examine(security.clone(), stream, from),
            )));
        }
    }
    let results = join_all(examinations).await;
    results.into_iter().filter_map(|result| result.ok()?.ok()?).collect()
}

async fn examine(security: Security, stream: TcpStream, from: SocketAddr) -> Option<Call> {
    let (mut stream, caller) = security.accept(ListenerKind::Peer, stream).await.ok()?;
    let Caller::Verified(principal, _) = caller else {
        return None;
    };
    let Role::Controller(caller) = principal.role else {
        return None;
    };
    // This host's own question arrives here too, if one of the known addresses leads to it.
    if security.store()?.current().leaf().principal == principal {
        return None;
    }
    let has_request = stream.read_u8().await.is_ok();
    Some(Call {
        caller,
        from,
        has_request,
    })
}
