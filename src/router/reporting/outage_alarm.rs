//! Raises an alert when no controller was reachable for too long, and resolves it when one is again. It only watches
//! the status and does not influence the sessions.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::candidates::{Circumstances, KnownControllers};
use crate::reporting::status::{AgentStatus, SessionState};
use pilothouse_ops::events::{Event, Events, Kind, Subject};

/// Whether the router has a session with any controller of its own cluster.
fn reached(status: &AgentStatus) -> bool {
    status
        .sessions
        .iter()
        .any(|session| session.state != SessionState::Connecting && !session.foreign)
}

/// How long the router has been without a controller, and whether the alert is active.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    raised: bool,
}

/// A change of the alert.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Raise,
    Resolve,
}

impl Outage {
    fn update(&mut self, reached: bool, now: Instant, after: Duration) -> Option<Change> {
        if reached {
            self.since = None;
            return std::mem::take(&mut self.raised).then_some(Change::Resolve);
        }
        let since = *self.since.get_or_insert(now);
        let due = !self.raised && now.duration_since(since) >= after;
        self.raised |= due;
        due.then_some(Change::Raise)
    }

    /// When the alert is due if the status does not change until then.
    fn next(&self, after: Duration) -> Option<Instant> {
        self.since.filter(|_| !self.raised).map(|since| since + after)
    }
}

/// Raises the alert after this time without a session. Runs until the sender of the status is gone.
pub(crate) async fn report_outages(
    mut status: watch::Receiver<AgentStatus>,
    known: watch::Receiver<Arc<KnownControllers>>,
    events: Events,
    after: Duration,
) {
    // If this task was restarted after a panic, the alert may be active already.
    let raised = events
        .active_conditions()
        .iter()
        .any(|active| active.event.kind() == Kind::NoControllerReachable);
    let mut outage = Outage {
        raised,
        ..Outage::default()
    };
    loop {
        let (reached, held) = {
            let status = status.borrow_and_update();
            (
                reached(&status),
                status.held.as_ref().map(|held| held.version_text.clone()),
            )
        };
        match outage.update(reached, Instant::now(), after) {
            Some(Change::Raise) => {
                // The event only counts the known addresses, so their order needs no random numbers.
                let known = known.borrow().candidates(&Circumstances::default(), || 0).len();
                events.raise(Event::NoControllerReachable { after, known, held });
            }
            Some(Change::Resolve) => events.resolve(Kind::NoControllerReachable, &Subject::Itself),
            None => {}
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            Some(()) = OptionFuture::from(outage.next(after).map(sleep_until)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::candidates::Tier;
    use crate::reporting::status::SessionStatus;
    use pilothouse_domain::ids::{ControllerId, RouterId};

    const AFTER: Duration = Duration::from_secs(30);

    #[test]
    fn raises_one_alert_per_outage_and_resolves_it() {
        let (mut outage, begin) = (Outage::default(), Instant::now());
        let mut update = |reached, second| outage.update(reached, begin + Duration::from_secs(second), AFTER);
        assert_eq!(
            [
                update(false, 0),
                update(false, 29),
                update(false, 30),
                update(false, 31)
            ],
            [None, None, Some(Change::Raise), None]
        );
        assert_eq!([update(true, 40), update(true, 41)], [Some(Change::Resolve), None]);
        // A shorter outage raises no alert, and the next one is timed from its own start.
        assert_eq!(
            [
                update(false, 50),
                update(false, 79),
                update(true, 79),
                update(false, 80),
                update(false, 109)
            ],
            [const { None }; 5]
        );
        assert_eq!(update(false, 110), Some(Change::Raise));
        assert_eq!(outage.next(AFTER), None);
        assert_eq!(outage.update(true, begin + AFTER * 9, AFTER), Some(Change::Resolve));
        outage.update(false, begin + AFTER * 10, AFTER);
        assert_eq!(outage.next(AFTER), Some(begin + AFTER * 11));
    }

    #[test]
    fn counts_only_open_sessions_with_the_own_cluster() {
        let mut status = AgentStatus::blank(RouterId::new("edge-1").unwrap());
        let mut with = |state, foreign| {
            status.sessions = vec![SessionStatus {
                endpoint: "http://10.0.0.1:7002".parse().unwrap(),
                controller: ControllerId::new(1),
                foreign,
                known_from: Tier::Held,
                state,
            }];
            reached(&status)
        };
        assert!(!with(SessionState::Connecting, false) && !with(SessionState::Active, true));
        assert!(with(SessionState::Active, false) && with(SessionState::Warm, false));
    }
}
