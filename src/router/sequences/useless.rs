//! Fake controllers in memory, one for each way in which an address can be of no use to a router.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::network::{connect_in_memory, failed, service};
use crate::Connector;
use crate::fixtures::{CLUSTER, draft, update};
use crate::sessions::{ConnectError, Connected};
use pilothouse_conformance::server::Event;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, Goodbye, ListUpdate, Refused, Welcome};

const HEARTBEAT_MS: u32 = 5_000;
/// After this time, a controller repeats an offer that was refused.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(30);
const OTHER_CLUSTER: u128 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
pub(super) enum Fault {
    /// It refuses connections, and ends its open session at the next heartbeat.
    Dead,
    DropsPackets,
    /// Its certificate is from a CA that the router does not trust.
    OtherCa,
    SilentBeforeWelcome,
    SilentAfterWelcome,
    ClosesAfterWelcome,
    /// It sends many messages, but no list.
    Babbles,
    OtherCluster,
    /// It has missed a recovery, so its list is of an older epoch. Like a real controller, it offers nothing to a
    /// router that is ahead.
    OlderEpoch,
    OlderEpochWithoutLeader,
    /// It has no data, or knows that it was removed, so it refuses the hello with `not_member`.
    BlankOrRemoved,
    /// It has missed its removal, so it has the held list and no leader.
    RemovedUnawares,
    Drained,
    DrainedAfterWelcome,
    NoCommonProtocol,
    /// It offers a list of an older epoch.
    StaleList,
    UndecodableList,
    ListOfOtherCluster,
}

#[derive(Clone)]
pub(super) struct Host {
    /// The id of its controller, which can differ from the number of the host.
    pub(super) id: u64,
    pub(super) fault: Option<Fault>,
    /// What it publishes, unless its fault is in the list.
    pub(super) list: ListUpdate,
}

impl Host {
    fn published(&self) -> ListUpdate {
        let members = draft(&[1, 2, 3]);
        match self.fault {
            Some(Fault::OtherCluster | Fault::ListOfOtherCluster) => update(&members.cluster(OTHER_CLUSTER).list()),
            Some(Fault::OlderEpoch | Fault::OlderEpochWithoutLeader | Fault::StaleList | Fault::Babbles) => {
                update(&members.version(1, 90).list())
            }
            Some(Fault::UndecodableList) => ListUpdate {
                list: vec![0xff].into(),
                ..update(&members.list())
            },
            _ => self.list.clone(),
        }
    }

    fn has_leader(&self) -> bool {
        !matches!(
            self.fault,
            Some(Fault::OlderEpochWithoutLeader | Fault::RemovedUnawares)
        )
    }

    fn heartbeat(&self) -> Kind {
        Kind::Heartbeat(ControllerHeartbeat {
            digest: self.published().digest,
            leader_contact_age_ms: if self.has_leader() { 0 } else { u64::MAX },
            ..ControllerHeartbeat::default()
        })
    }

    fn response_to_hello(&self) -> Vec<Kind> {
        let cluster = if self.fault == Some(Fault::OtherCluster) {
            OTHER_CLUSTER
        } else {
            CLUSTER
        };
        let welcome = Kind::Welcome(Welcome {
            protocol: self.list.protocol,
            cluster_id: ClusterId::from_u128(cluster).to_bytes().into(),
            controller_id: self.id,
            leader_hint: self.has_leader().into(),
            heartbeat_ms: HEARTBEAT_MS,
            ..Welcome::default()
        });
        match self.fault {
            Some(Fault::SilentBeforeWelcome) => Vec::new(),
            Some(Fault::SilentAfterWelcome | Fault::ClosesAfterWelcome) => vec![welcome],
            Some(Fault::Babbles) => [vec![welcome], vec![Kind::EventsTaken(Default::default()); 20]].concat(),
            Some(Fault::BlankOrRemoved) => vec![refused("not_member")],
            Some(Fault::Drained) => vec![refused("draining")],
            Some(Fault::NoCommonProtocol) => vec![refused("no_common_protocol")],
            Some(Fault::DrainedAfterWelcome) => vec![welcome, goodbye("draining")],
            Some(Fault::OlderEpoch | Fault::OlderEpochWithoutLeader) => vec![welcome, self.heartbeat()],
            _ => vec![welcome, Kind::Update(self.published()), self.heartbeat()],
        }
    }
}

fn refused(reason: &str) -> Kind {
    Kind::Refused(Refused {
        reason: reason.into(),
        ..Refused::default()
    })
}

fn goodbye(reason: &str) -> Kind {
    Kind::Goodbye(Goodbye {
        reason: reason.into(),
        ..Goodbye::default()
    })
}

/// The hosts, and what they have seen. Host N has the address `10.0.0.N`, and the further address `10.0.1.N`.
#[derive(Default)]
pub(super) struct Site {
    pub(super) hosts: BTreeMap<u64, Host>,
    /// How often the router has tried to connect to each host.
    pub(super) dials: BTreeMap<u64, usize>,
    /// The reasons of the NACKs that the router has sent.
    pub(super) refusals: Vec<String>,
    /// What the router's latest heartbeat has said.
    pub(super) reaches_no_other: bool,
    /// Ends the current session of each host.
    sessions: BTreeMap<u64, CancellationToken>,
}

#[derive(Clone, Default)]
pub(super) struct SharedSite(pub(super) Arc<Mutex<Site>>);

impl SharedSite {
    async fn serve(self, number: u64, host: Host, mut events: mpsc::Receiver<Event>) {
        let Some(Event::Opened { connection, .. }) = events.recv().await else {
            return;
        };
        let superseded = CancellationToken::new();
        if let Some(older) = self.0.lock().sessions.insert(number, superseded.clone()) {
            older.cancel();
        }
        // The goodbye to the older session arrives first.
        tokio::time::sleep(Duration::from_millis(5)).await;
        for message in host.response_to_hello() {
            connection.send(message);
        }
        if host.fault == Some(Fault::ClosesAfterWelcome) {
            return;
        }
        let is_silent = matches!(host.fault, Some(Fault::SilentBeforeWelcome | Fault::SilentAfterWelcome));
        let period = Duration::from_millis(HEARTBEAT_MS.into());
        let mut heartbeats = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
        let mut offer_again = None;
        loop {
            tokio::select! {
                () = superseded.cancelled() => break,
                _ = heartbeats.tick(), if !is_silent => {
                    let latest = self.0.lock().hosts[&number].clone();
                    if latest.fault == Some(Fault::Dead) {
                        return;
                    }
                    if offer_again.take_if(|at| *at <= tokio::time::Instant::now()).is_some() {
                        connection.send(Kind::Update(latest.published()));
                    }
                    connection.send(latest.heartbeat());
                }
                event = events.recv() => {
                    let Some(Event::Message { kind, .. }) = event else { return };
                    if let FromRouter::Heartbeat(heartbeat) = &*kind {
                        self.0.lock().reaches_no_other = heartbeat.reaches_no_other;
                    }
                    if let FromRouter::Nack(nack) = *kind {
                        self.0.lock().refusals.push(nack.reason);
                        offer_again = Some(tokio::time::Instant::now() + OFFER_AGAIN_AFTER);
                    }
                }
            }
        }
        connection.send(goodbye("superseded"));
    }
}

impl Connector for SharedSite {
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let number = endpoint.host().rsplit('.').next().unwrap().parse().unwrap();
        *self.0.lock().dials.entry(number).or_default() += 1;
        let host = self.0.lock().hosts[&number].clone();
        let site = self.clone();
        Box::pin(async move {
            match host.fault {
                Some(Fault::Dead) => return Err(failed("connection refused")),
                Some(Fault::OtherCa) => return Err(failed("unknown issuer")),
                Some(Fault::DropsPackets) => {
                    tokio::time::sleep(within).await;
                    return Err(failed("timed out"));
                }
                _ => {}
            }
            let (service, events) = service();
            let id = host.id;
            tokio::spawn(site.serve(number, host, events));
            connect_in_memory(service, id).await
        })
    }
}
