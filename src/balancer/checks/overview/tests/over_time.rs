//! Which events a sequence of states leaves, on a paused clock.

use std::time::Duration;

use super::truth::{Check, Server};
use super::watched;
use crate::overview::Overview;
use crate::overview::watch::ServiceWatch;
use pilothouse_ops::events::Events;
use pilothouse_ops::measuring::table::Registry;

/// Shows each state for its number of seconds. Returns the codes of the starts and ends of conditions.
async fn events_of(states: &[(&Overview, u32)]) -> Vec<&'static str> {
    let events = Events::new(&mut Registry::default());
    let mut watch = ServiceWatch::default();
    for (overview, seconds) in states {
        for _ in 0..*seconds {
            watch.update_conditions(overview, true, &events);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
    events.kept().iter().map(|kept| kept.event.code()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_flapping_server_leaves_one_event() {
    let [failing, passing] =
        [Server::Unready, Server::Healthy].map(|first| watched(Check::Readiness, first).overview());
    let mut states = [(&failing, 2), (&passing, 2)].repeat(10);
    assert!(events_of(&states[..4]).await.is_empty());
    assert_eq!(events_of(&states).await, ["address_flapping"]);
    states.extend([(&failing, 5), (&passing, 61)]);
    assert_eq!(events_of(&states).await, ["address_flapping"; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_former_primary_gets_time_to_restart() {
    let primary = watched(Check::Primary, Server::Healthy).overview();
    let restarting = watched(Check::Readiness, Server::Dead).overview();
    assert!(events_of(&[(&primary, 1), (&restarting, 15)]).await.is_empty());
    assert_eq!(
        events_of(&[(&primary, 1), (&restarting, 25)]).await,
        ["address_failing"]
    );
    assert_eq!(events_of(&[(&restarting, 3)]).await, ["address_failing"]);
}
