//! Controllers without contact to a leader: the router leaves them for one that has contact, not for another one
//! without.

use std::sync::Arc;
use std::time::Duration;

use pilothouse_domain::retry::Backoff;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_router::{Agent, AgentParts, Timing};

use super::sessions::pair;
use super::{TIMING, agent, becomes, config, holds, open, parts};
use support::{SOON, eventually, expect};

/// Heartbeats that both controllers answer together before dials are counted: about one second.
const BEATS: usize = 25;
/// Most sessions opened meanwhile: the first one, and those from two rounds of a search with growing pauses.
const DIALS_MAX: usize = 6;

#[tokio::test]
async fn leaves_a_controller_without_a_leader_for_one_with_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = pair().await;
    let agent = agent(dir.path(), &[&first.endpoint], 1).await;
    becomes(&agent, "it is connected to the seed", |status| {
        open(status) == [1] && holds(status, "1.5")
    })
    .await;
    first.loses_its_leader(0);
    becomes(&agent, "it is connected to the other one", |status| open(status) == [2]).await;
    second
        .hears("heartbeats", |heard| {
            matches!(heard, FromRouter::Heartbeat(_)).then_some(())
        })
        .await;
}

#[tokio::test]
async fn stays_on_its_controller_when_no_controller_has_a_leader() {
    // Whether they admit it in their welcome or still name the former leader.
    for hint in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let both = pair().await;
        both.iter().for_each(|controller| controller.loses_its_leader(hint));
        let improve = Backoff {
            base: Duration::from_millis(400),
            cap: Duration::from_secs(30),
        };
        // Heartbeats are the clock of this test, so it follows the controllers' short interval.
        let heartbeat = (Duration::ZERO, TIMING.heartbeat.1);
        let timing = Timing {
            heartbeat,
            improve,
            ..TIMING
        };
        // The longest random pause, so that the count does not depend on chance.
        let parts = AgentParts {
            timing,
            random: Arc::new(|| u32::MAX),
            ..parts()
        };
        let agent = Agent::start(config(dir.path(), &[&both[0].endpoint], 1), parts)
            .await
            .unwrap();
        let beats = || {
            both.iter()
                .map(|one| one.count(|heard| matches!(heard, FromRouter::Heartbeat(_))))
                .sum::<usize>()
        };
        eventually("it is served for a while", SOON, || async {
            expect(beats() >= BEATS, || beats().to_string())
        })
        .await;
        let dials: usize = both.iter().map(|controller| controller.dials()).sum();
        assert!(
            (2..=DIALS_MAX).contains(&dials),
            "hint {hint}: {dials} sessions were begun"
        );
        // The router may be trying the other controller right now; it then leaves that session.
        becomes(&agent, "one session stays open", |status| open(status).len() == 1).await;
    }
}
