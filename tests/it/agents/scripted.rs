//! A controller that sends what a test scripts and records what it receives.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use pilothouse_conformance::server::{Connection, Event, FakeController, Service};
use pilothouse_domain::controller_list::DigestScheme;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::listed_controller::Role;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    ControllerHeartbeat, ControllerList, EventsTaken, ListUpdate, ListVersion, ListedController, Nack, Refused,
    RegisterResponse, VoterSet, Welcome,
};
use pilothouse_rpc::list_codec;
use pilothouse_tls::Security;
use prost::Message;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::Status;

use support::{SOON, eventually};

/// Cluster id of scripted controllers.
pub(super) const CLUSTER: [u8; 16] = [7; 16];

/// How a scripted controller behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// Protocol 2.
    Proper,
    /// Protocol 2 with the capability to take events.
    Events,
    /// Protocol 1, without its id.
    Old,
    /// Never answers a hello.
    Mute,
    /// Rejects every hello: it has no protocol in common with the router.
    Foreign,
}

#[derive(Default)]
struct State {
    /// What is sent to every session from its start.
    script: Mutex<Vec<Kind>>,
    sessions: Mutex<BTreeMap<u64, Connection>>,
    heard: Mutex<Vec<FromRouter>>,
    registered: Mutex<Vec<Instant>>,
    /// Answers to the next registrations, the last one first.
    refusals: Mutex<Vec<Status>>,
    /// Number of hellos.
    dials: Mutex<usize>,
    leader: Mutex<Leader>,
}

/// What it reports about a leader.
#[derive(Clone, Copy)]
struct Leader {
    hint: u64,
    contact_age_ms: u64,
}

impl Default for Leader {
    fn default() -> Self {
        Self {
            hint: 1,
            contact_age_ms: 0,
        }
    }
}

/// A scripted controller that serves until it is dropped.
pub(super) struct Controller {
    pub(super) id: u64,
    pub(super) endpoint: Endpoint,
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.task.abort();
        self.state.sessions.lock().unwrap().clear();
    }
}

impl Controller {
    pub(super) async fn start(id: u64, manner: Manner) -> Self {
        Self::start_at(TcpListener::bind("127.0.0.1:0").await.unwrap(), id, manner)
    }

    /// The same, on a listener that already exists.
    pub(super) fn start_at(listener: TcpListener, id: u64, manner: Manner) -> Self {
        let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let state = Arc::new(State::default());
        let (registering, serving) = (state.clone(), state.clone());
        let (service, mut events) = Service::new(move || registering.register());
        let server = FakeController::open(listener, Security::default(), service).unwrap();
        let task = tokio::spawn(async move {
            let _server = server;
            while let Some(event) = events.recv().await {
                serving.handle_event(id, manner, event);
            }
        });
        Self {
            id,
            endpoint,
            state,
            task,
        }
    }

    /// Sends this to all open sessions, and to later ones at their start.
    pub(super) fn says(&self, kind: Kind) {
        self.state.script.lock().unwrap().push(kind.clone());
        self.says_once(kind);
    }

    /// Sends this to the sessions that are open now.
    pub(super) fn says_once(&self, kind: Kind) {
        for session in self.state.sessions.lock().unwrap().values() {
            session.send(kind.clone());
        }
    }

    /// From now on it has no contact with a leader, but still sends this hint in its welcomes.
    pub(super) fn loses_its_leader(&self, hint: u64) {
        *self.state.leader.lock().unwrap() = Leader {
            hint,
            contact_age_ms: u64::from(u32::MAX),
        };
    }

    /// Ends the streams of all sessions.
    pub(super) fn closes(&self) {
        self.state.sessions.lock().unwrap().clear();
    }

    /// Number of sessions that were opened here.
    pub(super) fn dials(&self) -> usize {
        *self.state.dials.lock().unwrap()
    }

    /// Number of received messages that match.
    pub(super) fn count(&self, is: impl Fn(&FromRouter) -> bool) -> usize {
        self.state
            .heard
            .lock()
            .unwrap()
            .iter()
            .filter(|heard| is(heard))
            .count()
    }

    /// What `each` extracts from all received messages, in order.
    pub(super) fn all<T>(&self, each: impl Fn(&FromRouter) -> Vec<T>) -> Vec<T> {
        self.state.heard.lock().unwrap().iter().flat_map(each).collect()
    }

    pub(super) fn offers(&self, update: ListUpdate) {
        self.says(Kind::Update(update));
    }

    /// Waits for a message that matches.
    pub(super) async fn hears<T>(&self, what: &str, find: impl Fn(&FromRouter) -> Option<T>) -> T {
        eventually(what, SOON, || async {
            let heard = self.state.heard.lock().unwrap();
            heard
                .iter()
                .find_map(&find)
                .ok_or_else(|| format!("controller {} heard {heard:?}", self.id))
        })
        .await
    }

    /// Waits for the NACK of an offer.
    pub(super) async fn hears_nack(&self, nonce: u64) -> Nack {
        self.hears("a NACK", |heard| match heard {
            FromRouter::Nack(nack) if nack.nonce == nonce => Some(nack.clone()),
            _ => None,
        })
        .await
    }

    /// Waits for the acknowledgement of an offer.
    pub(super) async fn hears_ack(&self, nonce: u64) {
        self.hears("an ACK", |heard| {
            matches!(heard, FromRouter::Ack(ack) if ack.nonce == nonce).then_some(())
        })
        .await;
    }

    pub(super) fn registrations(&self) -> usize {
        self.state.registered.lock().unwrap().len()
    }

    /// When registrations arrived.
    pub(super) fn registered_at(&self) -> Vec<Instant> {
        self.state.registered.lock().unwrap().clone()
    }

    /// Rejects the next registration.
    pub(super) fn refuses_a_registration(&self, with: Status) {
        self.state.refusals.lock().unwrap().push(with);
    }
}

impl State {
    fn register(&self) -> Result<RegisterResponse, Status> {
        self.registered.lock().unwrap().push(Instant::now());
        match self.refusals.lock().unwrap().pop() {
            Some(refusal) => Err(refusal),
            None => Ok(RegisterResponse {
                effect: 1,
                cluster_id: CLUSTER.to_vec(),
            }),
        }
    }

    fn handle_event(&self, id: u64, manner: Manner, event: Event) {
        match event {
            Event::Opened {
                session, connection, ..
            } => {
                *self.dials.lock().unwrap() += 1;
                if manner == Manner::Foreign {
                    connection.send(Kind::Refused(Refused {
                        reason: "no_common_protocol".into(),
                        message: "no common protocol: this cluster serves 7 to 9, the router supports 1 to 2".into(),
                        hint: "upgrade the router".into(),
                        supported_min: 7,
                        supported_max: 9,
                        ..Refused::default()
                    }));
                    return;
                }
                if manner != Manner::Mute {
                    connection.send(Kind::Welcome(self.welcome(id, manner)));
                    for kind in self.script.lock().unwrap().iter() {
                        connection.send(kind.clone());
                    }
                }
                self.sessions.lock().unwrap().insert(session, connection);
            }
            Event::Message { session, kind } => {
                if let (Some(answer), Some(session)) = (self.answer(&kind), self.sessions.lock().unwrap().get(&session))
                {
                    session.send(answer);
                }
                self.heard.lock().unwrap().push(*kind);
            }
            Event::Ended { session, .. } => _ = self.sessions.lock().unwrap().remove(&session),
        }
    }

    fn welcome(&self, id: u64, manner: Manner) -> Welcome {
        let old = manner == Manner::Old;
        Welcome {
            protocol: if old { 1 } else { 2 },
            cluster_id: if old { Vec::new() } else { CLUSTER.to_vec() },
            controller_id: if old { 0 } else { id },
            leader_hint: self.leader.lock().unwrap().hint,
            heartbeat_ms: 50,
            capabilities: (manner == Manner::Events)
                .then(|| "events".to_owned())
                .into_iter()
                .collect(),
            ..Welcome::default()
        }
    }

    fn answer(&self, heard: &FromRouter) -> Option<Kind> {
        match heard {
            FromRouter::Events(report) => {
                let number = report.events.last().unwrap().number;
                Some(Kind::EventsTaken(EventsTaken {
                    instance: report.instance,
                    number,
                }))
            }
            FromRouter::Heartbeat(_) => {
                let Leader {
                    hint: leader_hint,
                    contact_age_ms: leader_contact_age_ms,
                } = *self.leader.lock().unwrap();
                let heartbeat = ControllerHeartbeat {
                    leader_hint,
                    leader_contact_age_ms,
                    ..Default::default()
                };
                Some(Kind::Heartbeat(heartbeat))
            }
            _ => None,
        }
    }
}

/// The list of these controllers at this index, encoded for protocol 2, as an offer.
pub(super) fn offer(nonce: u64, cluster: [u8; 16], index: u64, members: &[(u64, &Endpoint)]) -> ListUpdate {
    offer_that_retires(nonce, cluster, index, members, &[])
}

/// The same, with retired ids.
pub(super) fn offer_that_retires(
    nonce: u64,
    cluster: [u8; 16],
    index: u64,
    members: &[(u64, &Endpoint)],
    retired: &[u64],
) -> ListUpdate {
    let list = ControllerList {
        domain_tag: list_codec::DOMAIN_TAG.to_owned(),
        cluster_id: cluster.to_vec(),
        version: Some(ListVersion { epoch: 1, index }),
        term: 1,
        controllers: members
            .iter()
            .map(|(id, endpoint)| ListedController {
                id: *id,
                name: format!("controller-{id}"),
                role: Role::Voter.into(),
                endpoints: vec![endpoint.to_string()],
                incarnation: vec![u8::try_from(*id).unwrap(); 16],
                keys: Vec::new(),
                zone: String::new(),
                ..Default::default()
            })
            .collect(),
        voter_sets: vec![VoterSet {
            ids: members.iter().map(|(id, _)| *id).collect(),
        }],
        retired_ids: retired.to_vec(),
        digest_scheme: DigestScheme::SHA256.0,
        ..ControllerList::default()
    };
    sealed(nonce, list.encode_to_vec())
}

/// Any bytes, as an offer of protocol 2 with the right digest.
pub(super) fn sealed(nonce: u64, bytes: Vec<u8>) -> ListUpdate {
    let digest = Some(list_codec::digest_to_wire(list_codec::digest(&bytes)));
    ListUpdate {
        nonce,
        protocol: 2,
        list: bytes.into(),
        digest,
        ..ListUpdate::default()
    }
}
