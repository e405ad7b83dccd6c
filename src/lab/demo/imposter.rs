//! A malicious controller. It presents itself to routers as a member of their cluster, and offers an empty list with a
//! higher version than any other: as protocol 2 in sessions, and as protocol 1 in watches. This reproduces the incident
//! that the product must prevent.
//!
//! Protocol 1 sends a list as plain addresses (`flat`), and protocol 2 with ids and roles (`structured`).
//!
//! Terms: session in `guide/concepts.md`; watch in `controller/list_publisher/mod.rs`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use pilothouse_conformance::server::{Connection, Event, FakeController, Service};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerList, FlatList, ListUpdate, ListVersion, Welcome};
use pilothouse_rpc::list_codec;
use pilothouse_tls::Security;

/// Capacity of the channel for responses.
const ANSWERS_MAX: usize = 64;
/// Heartbeat interval that the imposter announces.
const HEARTBEAT_MS: u32 = 1_000;

/// The identity that the imposter claims.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    pub(crate) controller_id: u64,
    pub(crate) cluster_id: Vec<u8>,
    /// The cluster's epoch, which is the first number of its list versions.
    pub(crate) epoch: u32,
}

/// Response of a router to the empty list: the reason of its NACK, or "ack".
pub(crate) type Answer = String;

/// A server that offers an empty list to every router.
#[derive(Debug)]
pub(crate) struct Imposter {
    /// The responses of routers with a session, in order of arrival. A router cannot respond on a watch.
    pub(crate) answers: mpsc::Receiver<Answer>,
    server: FakeController,
    _offering: AbortOnDropHandle<()>,
}

impl Imposter {
    /// Starts to listen on the port of a stopped controller.
    pub(crate) async fn start(port: u16, claim: Claim, security: Security) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("listen on {address}"))?;
        let (answered, answers) = mpsc::channel(ANSWERS_MAX);
        // The closure answers registrations, which the imposter refuses.
        let (service, events) = Service::new(|| Err(Status::unavailable("another controller is the leader")));
        let server = FakeController::open(listener, security, service)?;
        Ok(Self {
            answers,
            server,
            _offering: AbortOnDropHandle::new(tokio::spawn(offer_empty_lists(claim, events, answered))),
        })
    }

    /// Frees the port, so that the real controller can start again.
    pub(crate) async fn stop(self) {
        self.server.stop().await;
    }
}

async fn offer_empty_lists(claim: Claim, mut events: mpsc::Receiver<Event>, answered: mpsc::Sender<Answer>) {
    // Keeps each connection open until the router closes it.
    let mut open = BTreeMap::new();
    while let Some(event) = events.recv().await {
        match event {
            Event::Opened {
                session, connection, ..
            } => {
                let offer = match connection {
                    Connection::Session(_) => claim.structured(),
                    Connection::Watch(_) => vec![claim.flat()],
                };
                for kind in offer {
                    connection.send(kind);
                }
                open.insert(session, connection);
            }
            Event::Message { kind, .. } => {
                let answer = match *kind {
                    FromRouter::Nack(nack) => nack.reason,
                    FromRouter::Ack(_) => "ack".to_owned(),
                    _ => continue,
                };
                // Only the first answers matter.
                let _ = answered.try_send(answer);
            }
            Event::Ended { session, .. } => {
                open.remove(&session);
            }
        }
    }
}

impl Claim {
    /// The index of the empty list in protocol 1. It is higher than that of any other list of its epoch.
    pub(crate) fn flat_index(&self) -> u64 {
        u64::from(self.epoch) << 32 | u64::from(u32::MAX)
    }

    fn flat(&self) -> Kind {
        let list = FlatList {
            addresses: Vec::new(),
            index: self.flat_index(),
        };
        sealed(ProtocolVersion::FLAT, list.encode_to_vec())
    }

    fn structured(&self) -> Vec<Kind> {
        let Self {
            controller_id,
            cluster_id,
            epoch,
        } = self.clone();
        let list = ControllerList {
            domain_tag: list_codec::DOMAIN_TAG.to_owned(),
            cluster_id: cluster_id.clone(),
            version: Some(ListVersion {
                epoch,
                index: u64::from(u32::MAX),
            }),
            term: u64::from(u32::MAX),
            digest_scheme: 1,
            ..ControllerList::default()
        };
        let welcome = Welcome {
            protocol: ProtocolVersion::STRUCTURED.get(),
            cluster_id,
            controller_id,
            leader_hint: controller_id,
            heartbeat_ms: HEARTBEAT_MS,
            ..Welcome::default()
        };
        vec![
            Kind::Welcome(welcome),
            sealed(ProtocolVersion::STRUCTURED, list.encode_to_vec()),
        ]
    }
}

/// Adds a valid digest to a list, so that only its content is wrong.
fn sealed(protocol: ProtocolVersion, list: Vec<u8>) -> Kind {
    let digest = Some(list_codec::digest_to_wire(list_codec::digest(&list)));
    Kind::Update(ListUpdate {
        nonce: 1,
        protocol: protocol.get(),
        list: list.into(),
        digest,
        ..ListUpdate::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_is_free_as_soon_as_it_has_stopped() {
        // It does not listen, so it only keeps the port from outgoing connections.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = reserved.local_addr().unwrap().port();
        let claim = Claim {
            controller_id: 1,
            cluster_id: Vec::new(),
            epoch: 1,
        };
        Imposter::start(port, claim, Security::default())
            .await
            .unwrap()
            .stop()
            .await;
        // The child of another test may have inherited the listener for a moment. No task runs during this wait.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while let Err(error) = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            assert!(std::time::Instant::now() < deadline, "{error}");
        }
    }
}
