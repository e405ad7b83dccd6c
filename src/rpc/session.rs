//! The state of a router's session, which the router service and the list publisher share.
//!
//! One task of the controller serves a session, and stores what the router says in `Facts`. Other tasks read those
//! facts, and leave `Requests` for the session's task. A *diagnosis* is a router's account of the controllers that it
//! knows, and of why it does not reach some of them.
//!
//! Terms: session in `guide/concepts.md`.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::ids::{BootId, ClusterId, ControllerId, RouterId, Zone};
use pilothouse_domain::negotiation::{ProtocolSupport, ProtocolVersion};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::{Diagnosis, Forwarding, Outputs, ReportedEvent};

/// Most controllers that a router can report as reachable: as many as a list has.
pub const REACHED_MAX: usize = pilothouse_domain::controller_list::CONTROLLERS_MAX;
/// How long a session stays open after the controller announced its shutdown, so that the router can first open another
/// one. A shutdown may take up to 8 s.
pub const STAYS_AFTER_GOODBYE: Duration = Duration::from_secs(1);
/// Number of heartbeat intervals without a message after which the session is closed.
pub const MISSED_HEARTBEATS_MAX: u32 = 20;
/// Most addresses of controllers in the diagnosis of a router.
pub const DIAGNOSED_CANDIDATES_MAX: usize = 32;
/// Most failing servers whose names a diagnosis explains. It must fit into a heartbeat.
pub const DIAGNOSED_SERVERS_MAX: usize = 16;
/// Longest text of a router that is stored, in characters.
pub const TEXT_CHARS_MAX: usize = 200;

/// A controller that serves routers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServingInfo {
    pub cluster: ClusterId,
    pub me: ControllerId,
    /// What every member of the cluster supports.
    pub support: ProtocolSupport,
}

/// The leader as this controller sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderView {
    pub leader: Option<ControllerId>,
    /// Time since the last contact with the leader; `None` if there was none.
    pub contact_age: Option<Duration>,
}

impl LeaderView {
    /// Forgets a leader without contact for longer than `patience`. A controller that is cut off from the cluster keeps
    /// its last vote, and so Raft would report a leader that may have been replaced.
    #[must_use]
    pub fn within(self, patience: Duration) -> Self {
        let heard = self.contact_age.is_some_and(|age| age <= patience);
        Self {
            leader: self.leader.filter(|_| heard),
            ..self
        }
    }
}

#[derive(Debug)]
pub struct LiveSession {
    pub router: RouterId,
    /// Id of the current start of the router's process; `None` if the router did not state it.
    pub boot: Option<BootId>,
    pub software_version: String,
    /// The negotiated protocol version.
    pub protocol: ProtocolVersion,
    pub opened: Instant,
    facts: Mutex<Facts>,
    requests: Mutex<Requests>,
    /// The only signal that wakes the session, because each one costs memory and time in every round of its loop.
    requested: Notify,
    /// Passes the router's diagnosis to the callers of `diagnose`. The first such call creates the channel.
    diagnosis: OnceLock<watch::Sender<Diagnosis>>,
}

/// What the controller and its operators want from a session.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requests {
    /// End, for this reason.
    pub farewell: Option<Farewell>,
    /// Offer the published list, which has changed.
    pub offer: bool,
    /// Offer the list again, and ask the router to accept it whatever it held before.
    pub reset_trust: bool,
    /// Ask the router for its diagnosis.
    pub diagnose: bool,
}

/// The part of a session's state that changes.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The list that the router holds, as it last reported; `None` if it holds none, or has not stated one.
    pub held: Option<HeldVersion>,
    /// Time of the router's last message.
    pub heard: Instant,
    /// Which list the router uses: `newest`, or a fallback such as `previous` or `seeds`. Empty before its first
    /// heartbeat.
    pub source: String,
    /// Controllers that the router can currently reach.
    pub reached: Vec<u64>,
    /// Whether its latest attempts at all other controllers have failed.
    pub reaches_no_other: bool,
    /// Controllers whose signatures of the held list the router has verified.
    pub signers: Vec<u64>,
    /// Reason of the last rejected list; empty if the router has accepted one since.
    pub last_refusal: String,
    /// Which list its outputs use, such as its forwarders and rendered files; `None` if it does not report that.
    pub outputs: Option<Outputs>,
    /// Its gravest conditions, which are problems that last.
    pub conditions: Vec<ReportedEvent>,
    /// The location that the router has stated, such as a data centre.
    pub zone: Option<Zone>,
    /// What its forwarders have observed; `None` if it does not report that.
    pub forwarding: Option<Arc<Forwarding>>,
    /// Whether the session was admitted with a superseded boot id, because the later start has gone.
    pub is_readmitted: bool,
}

/// Why a session ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Farewell {
    /// The router opened a newer session.
    Superseded,
    /// The controller is stopping.
    Draining {
        /// Period over which the sessions are closed.
        spread: Duration,
    },
    /// The controller keeps running, but the router should open a new session, for example because an operator has
    /// drained the controller, moves the session, or has forgotten the router.
    Move {
        /// The session ends at a random time within this period.
        spread: Duration,
        /// The controller that the router should try first; `None` lets the router choose.
        to: Option<ControllerId>,
    },
    /// The controller was removed from the cluster.
    NotMember,
    Banned,
}

impl LiveSession {
    pub fn new(
        router: RouterId,
        boot: Option<BootId>,
        software_version: &str,
        protocol: ProtocolVersion,
        held: Option<HeldVersion>,
    ) -> Self {
        let facts = Facts {
            held,
            heard: Instant::now(),
            source: String::new(),
            reached: Vec::new(),
            reaches_no_other: false,
            signers: Vec::new(),
            last_refusal: String::new(),
            outputs: None,
            zone: None,
            forwarding: None,
            is_readmitted: false,
            conditions: Vec::new(),
        };
        Self {
            router,
            boot,
            software_version: excerpt(software_version, TEXT_CHARS_MAX),
            protocol,
            opened: Instant::now(),
            facts: facts.into(),
            requests: Mutex::default(),
            requested: Notify::new(),
            diagnosis: OnceLock::new(),
        }
    }

    pub fn facts(&self) -> Facts {
        self.facts.lock().clone()
    }

    pub fn held(&self) -> Option<HeldVersion> {
        self.facts.lock().held
    }

    /// Reads the state without a copy.
    pub fn read<T>(&self, read: impl FnOnce(&Facts) -> T) -> T {
        read(&self.facts.lock())
    }

    /// Wakes the session, so that it sends the changed verdicts of the health checks. No flag in `Requests` stands for
    /// this.
    pub fn verdicts_changed(&self) {
        self.requested.notify_one();
    }

    /// Records that a message of the router has just arrived, which resets `silence`, and then applies `update`.
    pub fn hear(&self, update: impl FnOnce(&mut Facts)) {
        let mut facts = self.facts.lock();
        facts.heard = Instant::now();
        update(&mut facts);
    }

    /// Records that a message of the router has just arrived, for a message that changes no other fact.
    pub fn record_contact(&self) {
        self.facts.lock().heard = Instant::now();
    }

    /// Time since the router's last message.
    pub fn silence(&self) -> Duration {
        self.facts.lock().heard.elapsed()
    }

    /// Ends the session. Returns whether it was not ending before; the first reason is the one that the router
    /// receives.
    pub fn end(&self, farewell: Farewell) -> bool {
        self.request(|requests| {
            if requests.farewell.is_some() {
                return false;
            }
            requests.farewell = Some(farewell);
            true
        })
    }

    /// The reason why this session ends, once it has to.
    pub fn ending(&self) -> Option<Farewell> {
        self.requests.lock().farewell
    }

    /// Lets the session offer the published list.
    pub fn list_changed(&self) {
        self.request(|requests| requests.offer = true);
    }

    /// Offers the list again, and asks the router to accept it whatever it held before.
    pub fn reset_trust(&self) {
        self.request(|requests| requests.reset_trust = true);
    }

    /// Asks the router for its diagnosis. The caller must set a deadline, because a router may ignore the request.
    pub async fn diagnose(&self) -> Diagnosis {
        let mut diagnosis = self.diagnosis.get_or_init(Default::default).subscribe();
        self.request(|requests| requests.diagnose = true);
        // The sender lives as long as this session.
        let _ = diagnosis.changed().await;
        diagnosis.borrow().clone()
    }

    /// Passes on a diagnosis. One that no operator waits for is dropped.
    pub fn diagnosed(&self, diagnosis: Diagnosis) {
        if let Some(waiting) = self.diagnosis.get() {
            let _ = waiting.send(diagnosis);
        }
    }

    /// Waits until the session is woken, and takes its requests. Each is returned once, except a farewell, which stays.
    /// The result may have no request set, as after `verdicts_changed`. Cancel safe.
    pub async fn requests(&self) -> Requests {
        self.requested.notified().await;
        let mut requests = self.requests.lock();
        let taken = std::mem::take(&mut *requests);
        requests.farewell = taken.farewell;
        taken
    }

    /// Changes the requests with `add`, and wakes the session.
    fn request<T>(&self, add: impl FnOnce(&mut Requests) -> T) -> T {
        let added = add(&mut self.requests.lock());
        self.requested.notify_one();
        added
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_recent_contact_is_unknown() {
        let patience = Duration::from_secs(5);
        let known = |contact_age| {
            LeaderView {
                leader: ControllerId::new(2),
                contact_age,
            }
            .within(patience)
            .leader
        };
        assert_eq!(known(Some(patience)), ControllerId::new(2));
        assert_eq!(known(Some(patience + Duration::from_millis(1))), None);
        assert_eq!(known(None), None);
    }
}
