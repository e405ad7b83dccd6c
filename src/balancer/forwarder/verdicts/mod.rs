//! Joins the keeper's list and the sessions' verdicts into what the outputs use, and passes the outputs' report back to
//! the sessions. `balancer/rules/following` has the rules.
//!
//! An *earlier agent* is the one that this agent has replaced at a reload or an upgrade.

mod routing;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use self::routing::{ControllerStanding, Inputs, Received};
pub use self::routing::{PrimaryAddresses, Routing, Selection, addresses_of};
use crate::client_dials::ClientDials;
use pilothouse_balancer_rules::following::Primaries;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::timing::millis;
use pilothouse_proto::router::{self as wire, Forwarding};
use pilothouse_rpc::convert::verdicts::{from_wire, service_names, to_wire};

/// Longest use of the verdicts of an earlier agent.
const INHERITED_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Verdicts {
    /// The origin of the times in the views.
    began: Instant,
    inputs: Mutex<Inputs>,
    pub routing: watch::Sender<Routing>,
    /// The part of `routing` that files and commands follow. Verdicts do not change it.
    pub selections: watch::Sender<Option<Selection>>,
    /// The part of `routing` that the router saves, with the terms.
    pub primaries: watch::Sender<Primaries>,
    /// Changes with `routing`, whose type is not public.
    pub changes: watch::Sender<()>,
    /// Lets the clients of a forwarder wait for the first verdict after a start.
    pub dials: ClientDials,
    /// The forwarders' report; `None` without outputs. Receivers are notified only if the number of sessions that
    /// deliver verdicts changes, because each controller counts only its share of the report. Any other change can wait
    /// for a heartbeat.
    report: watch::Sender<Option<Forwarding>>,
}

/// The view of one session.
#[derive(Debug)]
pub struct SessionView {
    all: Arc<Verdicts>,
    key: usize,
    /// The last report that this session has sent.
    sent: Option<Forwarding>,
}

impl Verdicts {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            inputs: Mutex::default(),
            routing: watch::Sender::default(),
            selections: watch::Sender::default(),
            primaries: watch::Sender::default(),
            changes: watch::Sender::default(),
            dials: ClientDials::new(),
            report: watch::Sender::default(),
        })
    }

    /// Adds a session, whose view is missing until its controller sends verdicts.
    pub fn open(self: &Arc<Self>) -> SessionView {
        let key = self.change(|inputs| inputs.sessions.insert(Received::default()));
        SessionView {
            all: self.clone(),
            key,
            sent: None,
        }
    }

    /// Changes the inputs, and publishes what follows from them.
    fn change<T>(&self, change: impl FnOnce(&mut Inputs) -> T) -> T {
        let mut inputs = self.inputs.lock();
        let copies = inputs.sessions.len();
        let result = change(&mut inputs);
        if !inputs.is_frozen {
            let routing = inputs.decide();
            send_if_different(&self.primaries, &inputs.primaries);
            send_if_different(&self.selections, &routing.selection);
            self.routing.send_replace(routing);
            self.changes.send_replace(());
        }
        self.report
            .send_if_modified(|report| report.is_some() && inputs.sessions.len() != copies);
        result
    }

    /// Starts with the primaries that the router has saved.
    pub fn restore(&self, saved: Primaries) {
        self.change(|inputs| inputs.primaries = saved);
    }

    /// Follows a new list, in which these services have a primary.
    pub fn follow_list(&self, held: &HeldList, with_primary: &BTreeSet<ServiceName>) {
        let is_new = self.inputs.lock().held.as_ref() != Some(held);
        if is_new {
            self.change(|inputs| inputs.hold(held, with_primary));
        }
    }

    pub fn freeze(&self) {
        self.inputs.lock().is_frozen = true;
    }

    fn now_ms(&self) -> i64 {
        millis(self.began.elapsed()).cast_signed()
    }

    pub(crate) fn to_wire(&self) -> Option<wire::Verdicts> {
        Some(to_wire(self.routing.borrow().view.as_ref()?, self.now_ms()))
    }

    /// The primaries that the router uses, for a hello.
    pub fn used_primaries(&self) -> Vec<wire::UsedPrimary> {
        let mut used = Vec::new();
        for (service, known) in &*self.primaries.borrow() {
            used.extend(known.primary.as_ref().map(|primary| wire::UsedPrimary {
                service: service.to_string(),
                address: primary.address.to_string(),
                term: primary.term,
            }));
        }
        used
    }

    /// Uses the verdicts of an earlier agent until a session brings new ones, for a limited time.
    pub(crate) fn inherit(self: &Arc<Self>, verdicts: Option<wire::Verdicts>) {
        let Some(verdicts) = verdicts else { return };
        self.change(|inputs| inputs.inherited = Some(from_wire(&verdicts, 0)));
        let shared = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(INHERITED_TIMEOUT).await;
            shared.change(|inputs| inputs.inherited = None);
        });
    }

    /// Notifies its receiver when the number of sessions that send the report changes. They should then send the report
    /// at once, because it states that number as `copies`.
    pub fn subscribe_to_session_count(&self) -> watch::Receiver<Option<Forwarding>> {
        self.report.subscribe()
    }

    /// Stores the forwarders' report without waking the sessions, which send it with their next heartbeat.
    pub fn set_report(&self, report: Forwarding) {
        self.report.send_if_modified(|known| {
            *known = Some(report);
            false
        });
    }
}

fn send_if_different<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: &T) {
    sender.send_if_modified(|before| {
        let differs = before != value;
        if differs {
            before.clone_from(value);
        }
        differs
    });
}

impl SessionView {
    pub fn replace(&self, verdicts: &wire::Verdicts) {
        let view = from_wire(verdicts, self.all.now_ms());
        self.all.change(|inputs| {
            let received = &mut inputs.sessions[self.key];
            received.view = Some(view);
            received.plain = verdicts
                .plain
                .iter()
                .flat_map(|plain| service_names(&plain.names))
                .collect();
            received.is_fresh = true;
        });
    }

    /// Notes a message of the controller, and what it changes about the controller's standing.
    pub fn heard(&self, update: impl FnOnce(&mut ControllerStanding)) {
        let inputs = self.all.inputs.lock();
        let received = &inputs.sessions[self.key];
        let mut standing = received.standing;
        update(&mut standing);
        // A heartbeat without news must not wake the outputs.
        if received.is_fresh && received.standing == standing {
            return;
        }
        drop(inputs);
        self.all.change(|inputs| {
            inputs.sessions[self.key].standing = standing;
            inputs.sessions[self.key].is_fresh = true;
        });
    }

    /// Returns the report if this session has not sent it yet, and records it as sent.
    pub fn next_report(&mut self) -> Option<Forwarding> {
        let copies = u32::try_from(self.all.inputs.lock().sessions.len()).unwrap_or(u32::MAX);
        let report = Forwarding {
            copies,
            ..self.all.report.borrow().clone()?
        };
        if self.sent.as_ref() == Some(&report) {
            return None;
        }
        self.sent = Some(report.clone());
        Some(report)
    }
}

impl Drop for SessionView {
    fn drop(&mut self) {
        self.all.change(|inputs| inputs.sessions.remove(self.key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_balancer_rules::steering::Mode;
    use pilothouse_domain::controller_list::Backend;
    use pilothouse_domain::fixtures::{self, Draft};
    use pilothouse_domain::ids::ControllerId;

    fn db() -> ServiceName {
        "db".parse().unwrap()
    }

    /// A router whose list gives `db` two servers and a primary.
    fn router() -> (Arc<Verdicts>, HeldList) {
        let mut held = fixtures::held(&Draft::new(&[&[1]], &[]).list());
        let server = |address: &str| {
            Backend::new(
                address.parse().unwrap(),
                ControllerId::new(1).unwrap(),
                "c".parse().unwrap(),
            )
        };
        let servers = [(db(), server("a:1")), (db(), server("b:1"))].into_iter().collect();
        held.list = Arc::unwrap_or_clone(held.list).keeping(servers).into();
        let verdicts = Verdicts::new();
        verdicts.follow_list(&held, &[db()].into());
        (verdicts, held)
    }

    /// The message of a controller that names a passing primary, and has lost the other server.
    fn naming(primary: &str, lost: &str, term: u64) -> wire::Verdicts {
        let passing = wire::Verdict {
            address: primary.into(),
            passing: true,
            ..wire::Verdict::default()
        };
        let service = wire::ServiceVerdicts {
            name: "db".into(),
            primary: true,
            verdicts: vec![passing],
            primary_address: primary.into(),
            primary_term: term,
            confirmed: true,
            lost: vec![lost.into()],
        };
        wire::Verdicts {
            services: vec![service],
            plain: Some(wire::PlainServices::default()),
        }
    }

    fn session(verdicts: &Arc<Verdicts>, held: &HeldList, message: &wire::Verdicts) -> SessionView {
        let session = verdicts.open();
        session.replace(message);
        session.heard(|standing| {
            standing.list = Some(held.digest);
            standing.has_leader = true;
        });
        session
    }

    fn state(verdicts: &Verdicts) -> (Mode, bool) {
        let routing = verdicts.routing.borrow();
        (
            routing.selection.as_ref().unwrap().mode(&db()),
            routing.concluded.contains(&db()),
        )
    }

    #[test]
    fn clients_wait_until_the_list_of_a_verdict_is_judged() {
        let (verdicts, held) = router();
        assert_eq!(state(&verdicts), (Mode::Primary(None), false), "the list has the kind");
        let session = verdicts.open();
        session.replace(&naming("a:1", "b:1", 1));
        assert_eq!(state(&verdicts), (Mode::Primary(None), false));
        session.heard(|standing| standing.list = Some(held.digest));
        assert_eq!(state(&verdicts), (Mode::Primary("a:1".parse().ok()), true));
    }

    #[test]
    fn the_lingering_view_of_a_lost_controller_undoes_no_switchover() {
        let (verdicts, held) = router();
        let slow = session(&verdicts, &held, &naming("a:1", "b:1", 1));
        slow.heard(|_| {});
        drop(session(&verdicts, &held, &naming("b:1", "a:1", 2)));
        assert_eq!(state(&verdicts).0, Mode::Primary("b:1".parse().ok()));
        slow.heard(|_| {});
        assert_eq!(
            state(&verdicts).0,
            Mode::Primary("a:1".parse().ok()),
            "it lives, and has a majority"
        );
    }

    #[tokio::test]
    async fn the_verdicts_of_an_earlier_agent_end_the_wait_of_clients() {
        let (earlier, held) = router();
        let (successor, _) = router();
        successor.inherit(earlier.to_wire());
        assert_eq!(state(&successor), (Mode::Primary(None), false));
        let _session = session(&earlier, &held, &naming("a:1", "b:1", 1));
        successor.inherit(earlier.to_wire());
        assert_eq!(state(&successor), (Mode::Primary("a:1".parse().ok()), true));
    }
}
