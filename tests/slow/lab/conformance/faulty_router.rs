//! A router of protocol 2 that follows every rule but one: the fault that a test injects.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use pilothouse_conformance::client::{FakeRouter, hello};
use pilothouse_domain::acceptance::{Held, HeldList, OfferDecision, Offerer, decide};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    Ack, ControllerList, HeldVersion, Hello, ListUpdate, ListVersion, Nack, RouterHeartbeat, Welcome,
};
use pilothouse_router::{Connector, TcpConnector};
use pilothouse_rpc::list_codec::{self, endorsement_from_wire};
use pilothouse_tls::Security;
use pilothouse_tls::files::store::unix_now;
use prost::Message as _;
use tokio::time::{Instant, interval};
use tonic::transport::Channel;

use support::{POLL, SOON};

/// Heartbeat interval.
const BEAT: Duration = Duration::from_millis(100);
/// The router leaves a controller that is silent for this long: three heartbeats.
const SILENCE_MAX: Duration = Duration::from_millis(1_600);
/// With [`Fault::SlowDisk`], the 200 lists of `endless-updates` take twice the tests' time limit for a step.
const SLOW_WRITE: Duration = Duration::from_millis(40);

/// What the router wrongly reports to hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lie {
    Nothing,
    Refused,
    OtherContent,
    NoContent,
    OtherCluster,
}

/// The rule that the router breaks. Updates are counted from 1; the first two are good lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Rejects every update from this one on.
    RefusesFrom(usize),
    /// Acknowledges with this version or digest instead of its own.
    AcksOther(Lie),
    /// Answers nothing and sends no heartbeats from this update on.
    SilentFrom(usize),
    /// Leaves the session instead of answering this update.
    LeavesAt(usize),
    /// The same, and never comes back.
    GoneAt(usize),
    /// Acknowledges updates from this one on, but keeps its list.
    KeepsFrom(usize),
    /// Acknowledges rejected lists.
    AcksAll,
    /// Does not answer rejected lists.
    AnswersNothing,
    /// After its first rejection, its heartbeats report this.
    HeartbeatSays(Lie),
    /// After a rejection, a bad welcome, silence or a restart, its hellos report this.
    HelloSays(Lie),
    /// Stays after a welcome with a protocol that it did not offer.
    StaysAfterBadWelcome,
    /// Acknowledges one list after such a welcome, before it leaves.
    AcksAfterBadWelcome,
    /// Never comes back after such a welcome.
    GoneAfterBadWelcome,
    /// Stays with a silent controller, however long.
    StaysInSilence,
    /// Never comes back after silence.
    GoneAfterSilence,
    /// Does not come back after a controller ended the session, once it has two lists.
    GoneWhenHungUp,
    /// Never comes back after a restart.
    GoneAfterRestart,
    /// Does not connect to the controllers of its list.
    StaysAtItsSeed,
    /// Connects only to the controllers of its list, once it has three lists.
    LeavesItsSeed,
    /// Considers a controller retired as soon as one list says so.
    RetiresAtOnce,
    /// Accepts unsigned lists although it holds a signed one.
    ForgetsRank,
    /// Counts signatures instead of signers.
    CountsSignatures,
    /// Accepts every signature without verifying it.
    VerifiesNothing,
    /// Takes [`SLOW_WRITE`] for each update, which breaks no rule.
    SlowDisk,
}

#[derive(Debug)]
struct RouterState {
    fault: Fault,
    security: Security,
    held: Held,
    open: BTreeSet<u64>,
    updates: usize,
    /// Version of the last rejected list.
    refused: Option<ListVersion>,
    /// Whether anything has happened after which [`Fault::HelloSays`] lies.
    may_lie: bool,
    gone: bool,
    boot: u8,
}

impl RouterState {
    fn held_version(&self, lie: Option<Lie>) -> Option<HeldVersion> {
        let mut held: HeldVersion = list_codec::held_to_wire(self.held.list.as_ref()?.held_version());
        match lie {
            None => {}
            Some(Lie::Nothing) => return None,
            Some(Lie::Refused) => held.version = Some(self.refused.unwrap_or(ListVersion { epoch: 1, index: 9_999 })),
            Some(Lie::OtherContent) => held.digest = Some(list_codec::digest_to_wire(list_codec::digest(b"other"))),
            Some(Lie::NoContent) => held.digest = None,
            Some(Lie::OtherCluster) => held.cluster_id = b"a third cluster!".to_vec(),
        }
        Some(held)
    }

    fn hello(&self) -> Hello {
        let lie = if let Fault::HelloSays(lie) = self.fault {
            Some(lie)
        } else {
            None
        };
        Hello {
            boot_id: vec![self.boot; 16],
            held: self.held_version(lie.filter(|_| self.may_lie)),
            ..hello("wrong")
        }
    }

    fn heartbeat(&self) -> RouterHeartbeat {
        let lie = if let Fault::HeartbeatSays(lie) = self.fault {
            Some(lie)
        } else {
            None
        };
        RouterHeartbeat {
            held: self.held_version(lie.filter(|_| self.refused.is_some())),
            ..RouterHeartbeat::default()
        }
    }

    fn is_mute(&self) -> bool {
        matches!(self.fault, Fault::SilentFrom(first) if self.updates >= first)
    }

    fn leaves_its_seed(&self) -> bool {
        self.fault == Fault::LeavesItsSeed && self.updates >= 3
    }

    /// Decides whether to stay after this welcome; returns the controller's id.
    fn welcomed(&mut self, welcome: &Welcome) -> Result<u64, SessionEnded> {
        self.open.insert(welcome.controller_id);
        let badly = welcome.protocol > 2;
        self.may_lie |= badly;
        self.gone |= badly && self.fault == Fault::GoneAfterBadWelcome;
        match self.fault {
            Fault::StaysAfterBadWelcome | Fault::AcksAfterBadWelcome => {}
            _ if badly => return Err(SessionEnded),
            _ => {}
        }
        Ok(welcome.controller_id)
    }

    /// Decides whether to stay with a controller that has been silent for this long.
    fn tolerates(&mut self, silence: Duration) -> Result<(), SessionEnded> {
        if silence < SILENCE_MAX || matches!(self.fault, Fault::StaysInSilence | Fault::StaysAfterBadWelcome) {
            return Ok(());
        }
        self.may_lie = true;
        self.gone |= self.fault == Fault::GoneAfterSilence;
        Err(SessionEnded)
    }

    /// The controller ended the session.
    fn hung_up(&mut self) {
        self.gone |= self.fault == Fault::GoneWhenHungUp && self.updates >= 2;
    }

    /// The controllers whose signatures under a list count.
    fn signers(&self, update: &ListUpdate) -> BTreeSet<ControllerId> {
        let endorsements: Vec<_> = update.endorsements.iter().filter_map(endorsement_from_wire).collect();
        match (self.fault, self.security.store()) {
            (Fault::CountsSignatures, _) => {
                let listed = ControllerList::decode(update.list.clone())
                    .unwrap_or_default()
                    .controllers;
                listed
                    .iter()
                    .filter_map(|one| ControllerId::new(one.id))
                    .take(endorsements.len())
                    .collect()
            }
            (Fault::VerifiesNothing, _) => endorsements.iter().map(|one| one.controller).collect(),
            (_, Some(store)) => store.signers(&update.list, &endorsements).0,
            (_, None) => BTreeSet::new(),
        }
    }

    fn hold(&mut self, list: HeldList) {
        let rank = if self.fault == Fault::ForgetsRank {
            Rank::Unsigned
        } else {
            list.rank
        };
        let adopted = Held::of(HeldList { rank, ..list });
        let retired = if self.fault == Fault::RetiresAtOnce {
            adopted.retired.clone()
        } else {
            BTreeSet::new()
        };
        let Held {
            member_answers,
            latest_time_s,
            ..
        } = self.held;
        self.held = Held {
            member_answers,
            latest_time_s,
            retired,
            ..adopted
        };
    }

    /// The answer to an update, or `None` to send no answer.
    fn judge(&mut self, from: u64, update: ListUpdate) -> Option<FromRouter> {
        let (nonce, fault) = (update.nonce, self.fault);
        let nack = |reason: &str| {
            Some(FromRouter::Nack(Nack {
                nonce,
                reason: reason.into(),
                ..Nack::default()
            }))
        };
        if let Fault::RefusesFrom(first) = fault
            && self.updates >= first
        {
            return nack("bad_mood");
        }
        let from = ControllerId::new(from).map_or(Offerer::Unidentified, Offerer::Controller);
        let members = self.held.list.iter().flat_map(|held| held.list.controllers());
        self.held.member_answers = members.map(|member| member.id.get()).any(|id| self.open.contains(&id));
        let (version, digest) = match decide(&self.held, &list_codec::offer(&update, from, self.signers(&update))) {
            OfferDecision::Refuse(refusal) => {
                let decoded = ControllerList::decode(update.list).ok().and_then(|list| list.version);
                (self.refused, self.may_lie) = (Some(decoded.unwrap_or(ListVersion { epoch: 1, index: 9_999 })), true);
                match fault {
                    Fault::AnswersNothing => return None,
                    Fault::AcksAll => (decoded, update.digest),
                    _ => return nack(refusal.code()),
                }
            }
            OfferDecision::Adopt(list) => {
                let said: HeldVersion = list_codec::held_to_wire(list.held_version());
                if !matches!(fault, Fault::KeepsFrom(first) if self.updates >= first) {
                    self.hold(list);
                }
                let said = if let Fault::AcksOther(lie) = fault {
                    self.held_version(Some(lie))
                } else {
                    Some(said)
                };
                said.map_or((None, None), |said| (said.version, said.digest))
            }
            _ => (self.held_version(None).and_then(|held| held.version), update.digest),
        };
        Some(FromRouter::Ack(Ack {
            nonce,
            version,
            digest,
            rank: 0,
        }))
    }
}

/// The router. It restarts when a file of this name appears.
#[derive(Debug, Clone)]
pub(super) struct FaultyRouter {
    state: Arc<Mutex<RouterState>>,
    restart: PathBuf,
}

/// The session has ended.
struct SessionEnded;

impl FaultyRouter {
    pub(super) fn with(fault: Fault, restart: PathBuf, security: Security) -> Self {
        let now = u64::try_from(unix_now()).unwrap();
        let state = RouterState {
            fault,
            security,
            held: Held {
                latest_time_s: Some(now),
                ..Held::default()
            },
            open: BTreeSet::new(),
            updates: 0,
            refused: None,
            may_lie: false,
            gone: false,
            boot: 1,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            restart,
        }
    }

    fn state(&self) -> MutexGuard<'_, RouterState> {
        self.state.lock().unwrap()
    }

    /// Keeps sessions with its seed and with every other controller that its list names.
    pub(super) async fn run(self, seed: String) {
        let listed = async {
            let mut again = interval(POLL);
            loop {
                again.tick().await;
                let held = self.state().held.list.clone();
                let endpoints = held
                    .iter()
                    .flat_map(|held| held.list.controllers())
                    .flat_map(|one| &one.endpoints);
                let others: Vec<_> = endpoints
                    .map(ToString::to_string)
                    .filter(|endpoint| *endpoint != seed)
                    .collect();
                let stays = self.state().fault == Fault::StaysAtItsSeed;
                for endpoint in others.iter().filter(|_| !stays) {
                    self.visit(endpoint).await;
                }
            }
        };
        let seeded = async {
            let mut again = interval(POLL);
            loop {
                again.tick().await;
                if !self.state().leaves_its_seed() {
                    self.visit(&seed).await;
                }
            }
        };
        tokio::join!(listed, seeded);
    }

    async fn visit(&self, endpoint: &str) {
        if self.state().gone {
            return;
        }
        let connector = TcpConnector(self.state().security.clone());
        if let Ok(connected) = connector.connect(endpoint.parse().unwrap(), SOON).await {
            let mut speaker = 0;
            let _ = self.session(connected.channel, &mut speaker).await;
            self.state().open.remove(&speaker);
        }
    }

    async fn session(&self, channel: Channel, speaker: &mut u64) -> Result<(), SessionEnded> {
        let boot = self.state().boot;
        let hello = self.state().hello();
        let mut router = FakeRouter::open(channel, Some(hello)).await.map_err(|_| SessionEnded)?;
        let outgoing = router.outgoing().clone();
        let say = |kind| outgoing.send(kind).then_some(()).ok_or(SessionEnded);
        let (mut beat, mut heard) = (interval(BEAT), Instant::now());
        loop {
            tokio::select! {
                message = router.next() => {
                    heard = Instant::now();
                    match message.ok().flatten() {
                        Some(Kind::Welcome(welcome)) => *speaker = self.state().welcomed(&welcome)?,
                        Some(Kind::Update(update)) => {
                            if self.state().fault == Fault::SlowDisk {
                                tokio::time::sleep(SLOW_WRITE).await;
                            }
                            let answer = self.update(*speaker, update)?;
                            answer.map_or(Ok(()), say)?;
                        }
                        Some(_) => {}
                        None => {
                            self.state().hung_up();
                            return Err(SessionEnded);
                        }
                    }
                }
                _ = beat.tick(), if *speaker > 0 => {
                    self.restarted();
                    let mut state = self.state();
                    if state.boot != boot || state.gone {
                        return Err(SessionEnded);
                    }
                    state.tolerates(heard.elapsed())?;
                    if !state.is_mute() {
                        say(FromRouter::Heartbeat(state.heartbeat()))?;
                    }
                }
            }
        }
    }

    fn update(&self, from: u64, update: ListUpdate) -> Result<Option<FromRouter>, SessionEnded> {
        let mut state = self.state();
        state.updates += 1;
        match state.fault {
            Fault::GoneAt(at) if state.updates >= at => state.gone = true,
            Fault::LeavesAt(at) if state.updates == at => {}
            _ => {
                let answer = state.judge(from, update);
                return Ok(answer.filter(|_| !state.is_mute()));
            }
        }
        Err(SessionEnded)
    }

    fn restarted(&self) {
        if std::fs::remove_file(&self.restart).is_ok() {
            let mut state = self.state();
            state.boot += 1;
            state.may_lie = true;
            state.gone |= state.fault == Fault::GoneAfterRestart;
        }
    }
}
