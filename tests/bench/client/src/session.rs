//! What a router sends in a session, as in `src/router/sessions`: the hello with the list that it holds, its
//! registration after the welcome, an acknowledgement of each list, and heartbeats, at the times that the controller
//! announces. It verifies no list, saves nothing and reports no events.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;

use prost::Message;
use tokio::time::{Duration, Instant};

use crate::call::{Call, Operation, System, name};
use crate::messages::{
    Ack, ControllerList, ControllerMessage, ForwardedAddress, Forwarding, HeldVersion, Hello, ListUpdate,
    ListedController, ListedControllers, RouterHeartbeat, RouterMessage,
};
use crate::transport::Link;

pub(crate) const PATH: &str = "/pilothouse.router.v1.RouterControl/Session";
pub(crate) const REGISTER: Call = Call {
    system: System::Pilothouse,
    operation: Operation::Write,
};

/// If set, routers take verdicts, and every heartbeat reports on these addresses of the service `api`.
pub(crate) static FORWARDED: OnceLock<Vec<SocketAddr>> = OnceLock::new();

/// `HeldVersion.rank`
const UNSIGNED: u32 = 1;
const BY_A_MAJORITY: u32 = 3;

#[derive(Default)]
pub(crate) struct Session {
    stream: u32,
    held: Option<HeldVersion>,
    pub(crate) heartbeat_interval: Duration,
    /// None before the welcome.
    pub(crate) next_heartbeat: Option<Instant>,
    /// Acknowledgements that are held back, and until when.
    acks: VecDeque<(Instant, Ack)>,
    /// The held list, as it was received.
    list: Vec<u8>,
    pub(crate) advice: Advice,
    /// Messages with verdicts. Each counts as a new version.
    verdicts: u64,
    /// Also the reported count of connections, so that each report differs from the last.
    heartbeats: u64,
}

/// What the controller has asked for the time after the session.
#[derive(Default)]
pub(crate) struct Advice {
    pub(crate) spread_ms: u32,
    pub(crate) retry_after_ms: u32,
    /// Move at once: to this controller, or with 0 to any.
    pub(crate) move_to: Option<u64>,
}

impl Session {
    /// Begins again, with the list of the previous session.
    pub(crate) fn open(&mut self, record: u64, link: &mut Link) {
        let mut capabilities = vec!["events".to_owned(), "paced".to_owned()];
        capabilities.extend(FORWARDED.get().map(|_| "verdicts".to_owned()));
        let hello = Some(Hello {
            router_id: name(record),
            software_version: "0.4.0".to_owned(),
            boot_id: vec![7; 16],
            protocol_min: 1,
            protocol_max: 2,
            capabilities,
            held: self.held.clone(),
        });
        self.stream = link.call(
            &RouterMessage {
                hello,
                ..Default::default()
            }
            .encode_to_vec(),
            false,
        );
        self.next_heartbeat = None;
        self.acks.clear();
    }

    /// Handles a message of the controller, and returns the version of the held list, or 0.
    pub(crate) fn receive(&mut self, message: &[u8], link: &mut Link) -> io::Result<u64> {
        let message = ControllerMessage::decode(message)?;
        let ended = |reason| Err(io::Error::other(format!("the controller ends the session: {reason}")));
        if let Some(refused) = message.refused {
            self.advice.retry_after_ms = refused.retry_after_ms;
            return ended(refused.reason);
        }
        if let Some(goodbye) = message.goodbye {
            self.advice.retry_after_ms = goodbye.retry_after_ms;
            self.advice.move_to = (goodbye.reason == "draining").then_some(goodbye.move_to);
            return ended(goodbye.reason);
        }
        if let Some(welcome) = message.welcome {
            self.advice.spread_ms = welcome.reconnect_spread_ms;
            self.heartbeat_interval = Duration::from_millis(welcome.heartbeat_ms.into());
            self.send_heartbeat(Instant::now(), link);
        }
        self.verdicts += u64::from(message.verdicts.is_some());
        let heartbeat = message.heartbeat.unwrap_or_default();
        if heartbeat.reconnect_spread_ms > 0 {
            self.advice.spread_ms = heartbeat.reconnect_spread_ms;
        }
        let announced = Duration::from_millis(heartbeat.heartbeat_ms.into());
        if !announced.is_zero() && announced != self.heartbeat_interval {
            (self.heartbeat_interval, self.next_heartbeat) = (announced, Some(Instant::now() + announced));
        }
        if let Some(ListUpdate {
            nonce,
            list,
            digest,
            endorsements,
            ack_after_ms,
        }) = message.update
        {
            let ControllerList { cluster_id, version } = ControllerList::decode(&list[..])?;
            self.list = list;
            let rank = if endorsements.is_empty() {
                UNSIGNED
            } else {
                BY_A_MAJORITY
            };
            let (ack, now) = (
                Ack {
                    nonce,
                    version: version.clone(),
                    digest: digest.clone(),
                    rank,
                },
                Instant::now(),
            );
            self.acks
                .push_back((now + Duration::from_millis(ack_after_ms.into()), ack));
            self.held = Some(HeldVersion {
                cluster_id,
                version,
                digest,
                rank,
            });
            self.send_due(now, link);
        }
        Ok(self
            .held
            .as_ref()
            .and_then(|held| held.version.as_ref())
            .map_or(0, |version| version.index + self.verdicts))
    }

    /// The controllers of the held list, by id.
    pub(crate) fn controllers(&self) -> Vec<(u64, SocketAddr)> {
        let listed = ListedControllers::decode(&self.list[..]).unwrap_or_default();
        listed.controllers.iter().filter_map(address).collect()
    }

    /// When [`Session::send_due`] has something to send.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.acks
            .front()
            .map(|(due, _)| *due)
            .into_iter()
            .chain(self.next_heartbeat)
            .min()
    }

    pub(crate) fn send_due(&mut self, now: Instant, link: &mut Link) {
        while let Some((_, ack)) = self.acks.pop_front_if(|(due, _)| *due <= now) {
            link.message(
                self.stream,
                &RouterMessage {
                    ack: Some(ack),
                    ..Default::default()
                }
                .encode_to_vec(),
                false,
            );
        }
        if let Some(due) = self.next_heartbeat.filter(|due| *due <= now) {
            self.send_heartbeat(due, link);
        }
    }

    fn send_heartbeat(&mut self, due: Instant, link: &mut Link) {
        let (held, source) = (self.held.clone(), "newest".to_owned());
        self.heartbeats += 1;
        let address = |address: &SocketAddr| ForwardedAddress {
            service: "api".to_owned(),
            address: address.to_string(),
            health: "up".to_owned(),
            connections: self.heartbeats,
        };
        let forwarding = FORWARDED.get().map(|all| Forwarding {
            addresses: all.iter().map(address).collect(),
            copies: 1,
        });
        let heartbeat = Some(RouterHeartbeat {
            forwarding,
            held,
            reached_controllers: vec![1],
            source,
        });
        link.message(
            self.stream,
            &RouterMessage {
                heartbeat,
                ..Default::default()
            }
            .encode_to_vec(),
            false,
        );
        self.next_heartbeat = Some(due + self.heartbeat_interval);
    }
}

fn address(listed: &ListedController) -> Option<(u64, SocketAddr)> {
    Some((listed.id, listed.endpoints.first()?.split_once("://")?.1.parse().ok()?))
}
