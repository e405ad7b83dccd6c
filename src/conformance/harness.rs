//! The sessions of the tested router with all fake controllers, and the messages in both directions.
//!
//! The task that runs the cases owns the harness. Hellos are answered, messages are recorded and heartbeats are sent
//! only while a case is inside `wait`, so a case pauses with `pause` instead of sleeping.
//!
//! A session is known by its number, and a later session has a higher number. An offer carries a nonce.
//!
//! Terms: nonce in `controller/routers/session/offers.rs`; offer in `domain/list/acceptance/mod.rs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::RunSettings;
use super::case::Dialect;
use super::identities::{Identities, Signature};
use super::lists::{CLUSTER, Draft, FIRST_EPOCH, Offer};
use super::report::CaseFailure;
use super::server::{Connection, ControllerSlot, Event, FakeController, ReservedAddress, Service, accept_registration};
use crate::report::failed;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    Ack, ControllerHeartbeat, Endorsement, Forwarding, HeldVersion, Hello, Nack, Outputs, Refused, Welcome,
};
use pilothouse_rpc::convert::verdicts::CAPABILITY;
use pilothouse_tls::Security;

/// Interval of heartbeats in both directions.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(500);
/// How far ahead a distant epoch is: eleven months of 30 days.
pub(super) const DISTANT_EPOCH_S: i64 = 11 * 30 * 24 * 60 * 60;
/// Most sessions that are remembered. Ended sessions go first, then the oldest.
const SESSIONS_MAX: usize = 32;
/// Most answers that are remembered. The oldest goes first.
const ANSWERS_MAX: usize = 4_096;
/// Most characters of a router's text in a report.
pub(super) const TEXT_CHARS_MAX: usize = 64;
/// Why cases with several controllers are skipped over TLS.
const NO_IDENTITIES: &str =
    "it needs certificates of other controllers: give --authority, the directory that `pilothouse pki init` made";

/// How a fake controller answers a hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Proper,
    /// Chooses a protocol that the router did not offer.
    BadWelcome,
    /// Sends nothing after the welcome.
    Silent,
    /// Omits its controller id, as protocol 1 allows.
    Anonymous,
}

#[derive(Debug)]
pub(super) struct Session {
    /// The fake controller that serves this session.
    pub(super) slot: ControllerSlot,
    pub(super) hello: Hello,
    pub(super) dialect: Dialect,
    pub(super) behaviour: Behaviour,
    /// `None` once either side has closed the session.
    connection: Option<Connection>,
    /// Number of heartbeats received.
    pub(super) beats: u64,
    /// The list that the last heartbeat reported.
    pub(super) held: Option<HeldVersion>,
    /// What the last heartbeat reported about the router's outputs.
    pub(super) outputs: Option<Outputs>,
    /// The last report of the router's forwarders.
    pub(super) forwarding: Option<Forwarding>,
    /// How the router's stream ended; `None` until then, even after `disconnect`.
    pub(super) ended: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) enum Answer {
    Ack(Ack),
    Nack(Nack),
}

/// The state of a run.
pub(super) struct Harness {
    pub(super) settings: RunSettings,
    /// The address by which the router reaches the first controller.
    pub(super) endpoint: Endpoint,
    /// The first controller, which is the router's seed.
    pub(super) controller: FakeController,
    events: mpsc::Receiver<Event>,
    /// The service for further controllers. It also keeps the queue of events open.
    pub(super) service: Service,
    pub(super) sessions: BTreeMap<u64, Session>,
    /// The router's answers to offers, by nonce.
    pub(super) answers: BTreeMap<u64, Answer>,
    /// Id of the tested router: the first one that connected.
    pub(super) router: Option<String>,
    /// How the first controller treats new sessions. An open session keeps the behaviour with which it began.
    pub(super) behaviour: Behaviour,
    /// The list that the router should hold; `None` until it has been given one.
    pub(super) good: Option<Draft>,
    /// The epoch of the next lists.
    pub(super) epoch: u32,
    /// The index in the version of the newest list. `draft_next_version` continues above it.
    pub(super) last_index: u64,
    /// Address of the second controller, which signs good lists but does not run; `None` while lists are unsigned.
    pub(super) cosigner: Option<ReservedAddress>,
    last_nonce: u64,
    beat: Interval,
}

impl Harness {
    /// Starts the first controller.
    pub(super) async fn open(settings: &RunSettings) -> std::io::Result<Self> {
        let (service, events) = Service::new(accept_registration);
        let listener = TcpListener::bind(settings.listen).await?;
        let controller = FakeController::open(listener, settings.security.clone(), service.clone())?;
        let endpoint = match &settings.advertise {
            Some(endpoint) => endpoint.clone(),
            None => endpoint_of(settings, controller.address)?,
        };
        let mut beat = tokio::time::interval(HEARTBEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            settings: settings.clone(),
            endpoint,
            controller,
            events,
            service,
            sessions: BTreeMap::new(),
            answers: BTreeMap::new(),
            router: None,
            behaviour: Behaviour::Proper,
            good: None,
            epoch: FIRST_EPOCH,
            last_index: 0,
            cosigner: None,
            last_nonce: 0,
            beat,
        })
    }

    /// Reserves an address for another controller.
    pub(super) fn reserve(&self) -> Result<ReservedAddress, CaseFailure> {
        let reserved = ReservedAddress::beside(self.settings.listen, &self.endpoint);
        reserved.map_err(|why| CaseFailure::Skipped(format!("there is no port for another controller: {why}")))
    }

    pub(super) fn start_controller(
        &self,
        slot: ControllerSlot,
        at: ReservedAddress,
    ) -> Result<FakeController, CaseFailure> {
        let security = match (&self.settings.security, slot) {
            (Security::Tls(_), ControllerSlot::Second) => Security::Tls(self.identities()?.second().clone()),
            (Security::Tls(_), ControllerSlot::Third) => Security::Tls(self.identities()?.third().clone()),
            (own, _) => own.clone(),
        };
        let controller = at
            .listen()
            .and_then(|listener| FakeController::open(listener, security, self.service.at(slot)));
        controller.map_err(|why| CaseFailure::Skipped(format!("another controller cannot listen: {why}")))
    }

    pub(super) fn identities(&self) -> Result<&Identities, CaseFailure> {
        self.settings
            .identities
            .as_deref()
            .ok_or_else(|| CaseFailure::Skipped(NO_IDENTITIES.to_owned()))
    }

    /// From now on good lists have two members, and both sign them.
    pub(super) fn add_cosigner(&mut self) -> Result<(), CaseFailure> {
        // This skips the case if the run has no certificates to sign with.
        self.identities()?;
        if self.cosigner.is_none() {
            self.cosigner = Some(self.reserve()?);
        }
        Ok(())
    }

    pub(super) fn signed(&self, offer: Offer, by: &[Signature]) -> Result<Offer, CaseFailure> {
        let endorsements = self.signatures(offer.bytes(), by)?;
        Ok(offer.endorsed(endorsements))
    }

    pub(super) fn signatures(&self, list: &[u8], by: &[Signature]) -> Result<Vec<Endorsement>, CaseFailure> {
        let identities = self.identities()?;
        let signed = by.iter().map(|by| identities.sign(list, *by)).collect::<Result<_, _>>();
        signed.map_err(|why| CaseFailure::Skipped(format!("no list can be signed: {why}")))
    }

    /// The entry of a controller in a list: its id and its endpoints.
    pub(super) fn listed(&self, slot: ControllerSlot, at: &Endpoint) -> (u64, Vec<String>) {
        (self.id(slot), vec![at.to_string()])
    }

    /// Handles events until `find` returns a value, or until the timeout.
    pub(super) async fn wait<T>(&mut self, within: Duration, mut find: impl FnMut(&Self) -> Option<T>) -> Option<T> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(found) = find(self) {
                return Some(found);
            }
            tokio::select! {
                Some(event) = self.events.recv() => self.handle_event(event),
                _ = self.beat.tick() => self.send_heartbeats(),
                () = tokio::time::sleep_until(deadline) => return find(self),
            }
        }
    }

    /// Whether a session has ended, or is no longer remembered.
    pub(super) fn has_ended(&self, session: u64) -> bool {
        self.sessions
            .get(&session)
            .is_none_or(|session| session.ended.is_some())
    }

    /// Number of heartbeats that a session has received; 0 if it is no longer remembered.
    pub(super) fn beats(&self, session: u64) -> u64 {
        self.sessions.get(&session).map_or(0, |session| session.beats)
    }

    /// Handles events until `holds` is true, or until the timeout. Returns whether it became true.
    pub(super) async fn wait_until(&mut self, within: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        self.wait(within, |harness| holds(harness).then_some(()))
            .await
            .is_some()
    }

    /// Handles events for this long.
    pub(super) async fn pause(&mut self, duration: Duration) {
        self.wait_until(duration, |_| false).await;
    }

    /// Waits for any session with a higher number than `before`, and returns the number of the newest.
    pub(super) async fn wait_for_session_after(&mut self, before: u64) -> Result<u64, CaseFailure> {
        let within = self.settings.timeout;
        if !self.wait_until(within, |harness| harness.newest() > before).await {
            return Err(failed(format!("it did not come back within {} s", within.as_secs())));
        }
        Ok(self.newest())
    }

    /// The number of the newest open session with this controller, among those in which it behaves properly.
    pub(super) fn session_at(&self, slot: ControllerSlot) -> Option<u64> {
        let mut newest_first = self.sessions.iter().rev();
        let found = newest_first.find(|(_, session)| {
            session.slot == slot
                && session.ended.is_none()
                && session.connection.is_some()
                && session.behaviour == Behaviour::Proper
        });
        found.map(|(number, _)| *number)
    }

    /// The number of the newest session, open or not; 0 if there was none.
    pub(super) fn newest(&self) -> u64 {
        self.sessions.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Sends an offer and returns its nonce. Returns `None` if the session is closed or its queue is full.
    pub(super) fn send(&mut self, session: u64, offer: &Offer) -> Option<u64> {
        self.last_nonce += 1;
        let update = offer.update(self.last_nonce);
        self.tell(session, Kind::Update(update)).then_some(self.last_nonce)
    }

    /// Sends a message, and returns whether the session took it.
    pub(super) fn tell(&self, session: u64, message: Kind) -> bool {
        let connection = self.sessions.get(&session).and_then(|one| one.connection.as_ref());
        connection.is_some_and(|connection| connection.send(message))
    }

    /// Closes the sessions of a controller by dropping their connections. The controller keeps listening.
    pub(super) fn disconnect(&mut self, slot: ControllerSlot) {
        for session in self.sessions.values_mut().filter(|session| session.slot == slot) {
            session.connection = None;
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Opened {
                session,
                slot,
                hello,
                connection,
            } => self.welcome(session, slot, *hello, connection),
            Event::Message { session, kind } => self.handle_message(session, *kind),
            Event::Ended { session, how } => {
                if let Some(session) = self.sessions.get_mut(&session) {
                    session.connection = None;
                    session.ended.get_or_insert(how);
                }
            }
        }
    }

    fn handle_message(&mut self, session: u64, kind: FromRouter) {
        let (nonce, answer) = match kind {
            FromRouter::Ack(ack) => (ack.nonce, Answer::Ack(ack)),
            FromRouter::Nack(nack) => (nack.nonce, Answer::Nack(nack)),
            FromRouter::Heartbeat(heartbeat) => {
                if let Some(session) = self.sessions.get_mut(&session) {
                    session.beats += 1;
                    session.held = heartbeat.held;
                    session.outputs = heartbeat.outputs;
                    // A heartbeat without a report of the forwarders leaves the last report in place.
                    session.forwarding = heartbeat.forwarding.or(session.forwarding.take());
                }
                return;
            }
            FromRouter::Hello(_) | FromRouter::Events(_) => return,
        };
        while self.answers.len() >= ANSWERS_MAX {
            self.answers.pop_first();
        }
        self.answers.insert(nonce, answer);
    }

    /// Answers a hello, and remembers the session. It refuses any router but the tested one, and a router without a
    /// common protocol.
    fn welcome(&mut self, number: u64, slot: ControllerSlot, hello: Hello, connection: Connection) {
        let tested = self.router.get_or_insert_with(|| hello.router_id.clone());
        let is_tested = *tested == hello.router_id;
        while self.sessions.len() >= SESSIONS_MAX {
            let ended = self
                .sessions
                .iter()
                .find(|(_, session)| session.connection.is_none())
                .map(|(number, _)| *number);
            let Some(ended) = ended.or_else(|| self.sessions.keys().next().copied()) else {
                break;
            };
            self.sessions.remove(&ended);
        }
        let Some(dialect) = dialect(&hello, &connection).filter(|_| is_tested) else {
            refuse(&connection, is_tested);
            return;
        };
        let behaviour = if slot == ControllerSlot::Seed {
            self.behaviour
        } else {
            Behaviour::Proper
        };
        if !connection.send(Kind::Welcome(self.welcome_message(slot, behaviour, &hello, dialect))) {
            return;
        }
        let session = Session {
            slot,
            hello,
            dialect,
            behaviour,
            connection: Some(connection),
            beats: 0,
            held: None,
            outputs: None,
            forwarding: None,
            ended: None,
        };
        self.sessions.insert(number, session);
    }

    fn welcome_message(&self, slot: ControllerSlot, behaviour: Behaviour, hello: &Hello, dialect: Dialect) -> Welcome {
        let protocol = match behaviour {
            // Any number above the router's range would do.
            Behaviour::BadWelcome => hello.protocol_max.max(dialect.protocol()).saturating_add(7),
            Behaviour::Anonymous => hello.protocol_min.max(1),
            Behaviour::Proper | Behaviour::Silent => dialect.protocol(),
        };
        let named = dialect == Dialect::Structured && behaviour != Behaviour::Anonymous;
        let id = self.id(slot);
        Welcome {
            protocol,
            // The fake controllers have one capability, which is to send verdicts on the health of servers.
            capabilities: Vec::from_iter(hello.capabilities.iter().find(|one| *one == CAPABILITY).cloned()),
            cluster_id: if named { CLUSTER.to_vec() } else { Vec::new() },
            controller_id: if named { id } else { 0 },
            leader_hint: id,
            heartbeat_ms: u32::try_from(HEARTBEAT.as_millis()).unwrap_or(u32::MAX),
            reconnect_spread_ms: 0,
        }
    }

    pub(super) fn id(&self, slot: ControllerSlot) -> u64 {
        match slot {
            ControllerSlot::Seed => self.settings.controller_id,
            ControllerSlot::Second => self.settings.controller_id + 1,
            ControllerSlot::Third => self.settings.controller_id + 2,
        }
    }

    fn send_heartbeats(&self) {
        for session in self.sessions.values() {
            let sends_heartbeats = matches!(session.behaviour, Behaviour::Proper | Behaviour::Anonymous);
            if sends_heartbeats && let Some(connection) = &session.connection {
                // A router that reads too slowly misses a heartbeat, as with any controller.
                connection.send(Kind::Heartbeat(ControllerHeartbeat {
                    leader_hint: self.id(session.slot),
                    ..ControllerHeartbeat::default()
                }));
            }
        }
    }
}

/// The endpoint of a listener on this host.
pub(super) fn endpoint_of(settings: &RunSettings, address: SocketAddr) -> std::io::Result<Endpoint> {
    let text = format!("{}://{address}", settings.security.scheme().as_str());
    text.parse().map_err(std::io::Error::other)
}

/// The protocol of a router; `None` if it offers none that is supported.
fn dialect(hello: &Hello, connection: &Connection) -> Option<Dialect> {
    match (connection, hello.protocol_min, hello.protocol_max) {
        (Connection::Watch(_), _, _) => Some(Dialect::Watch),
        (_, 0, 0) => Some(Dialect::Flat),
        (_, ..=2, 2..) => Some(Dialect::Structured),
        (_, ..=1, 1) => Some(Dialect::Flat),
        _ => None,
    }
}

fn refuse(connection: &Connection, is_tested: bool) {
    let (reason, message) = if is_tested {
        ("no_common_protocol", "only protocols 1 and 2 are supported")
    } else {
        ("not_ready", "this conformance run tests another router")
    };
    let hint = "start `pilothouse conformance router` once for each router".to_owned();
    let refused = Refused {
        reason: reason.to_owned(),
        message: message.to_owned(),
        hint,
        supported_min: 1,
        supported_max: 2,
        retry_after_ms: 1_000,
        ..Refused::default()
    };
    connection.send(Kind::Refused(refused));
}
