//! Controllers with long links between them: each profile works over the round trips that it promises, and longer
//! links are detected.

use pilothouse_domain::membership_change::Step;
use pilothouse_domain::timing::{Profile, Timing};
use pilothouse_raft::NodeSettings;

use support::network::Distance;
use support::raft::nodes::{Nodes, registrations};
use support::{SOON, STEADY, eventually, expect};

fn local(settings: &mut NodeSettings) {
    *settings = settings.clone().with_timing(Profile::Local.timing());
}

/// The heartbeat, which limits the round trip, with a lease that no stall ends in the middle of a change.
fn local_heartbeat(settings: &mut NodeSettings) {
    let timing = Timing {
        heartbeat_ms: Profile::Local.timing().heartbeat_ms,
        ..STEADY
    };
    *settings = settings.clone().with_timing(timing);
}

fn far(settings: &mut NodeSettings) {
    *settings = settings.clone().with_timing(Profile::Far.timing());
}

/// Timeouts for a shorter distance than that of the test, which still work over it.
fn short(settings: &mut NodeSettings) {
    let timing = Timing {
        heartbeat_ms: 400,
        election_min_ms: 1_200,
        election_max_ms: 2_400,
    };
    *settings = settings.clone().with_timing(timing);
}

/// Moves the members of a cluster apart and then isolates their leader.
async fn replaces_its_leader(distance: Distance, tune: fn(&mut NodeSettings)) {
    let nodes = Nodes::tuned(3, tune).await;
    nodes.network.set_distance(distance);
    // From here on every new connection is slow.
    for place in 0..3 {
        nodes.cut(place);
        nodes.heal(place);
    }
    let write = async |prefix| {
        let leader = nodes.leader().await;
        nodes.controllers[leader]
            .node()
            .propose(registrations(prefix, 1, 0))
            .await
            .map(|_| leader)
    };
    let lost = eventually("the first leader writes", SOON, async || write("before").await).await;
    nodes.cut(lost);
    nodes.controllers[lost].node().abort();
    let next = eventually("the next leader writes", SOON, async || {
        let next = nodes.leader_except(&[lost]).await;
        nodes.controllers[next]
            .node()
            .propose(registrations("after", 1, 0))
            .await
            .map(|_| next)
    })
    .await;
    assert_eq!(nodes.controllers[next].node().read(|state| state.routers.len()), 2);
}

/// Forms a cluster over this distance and adds a voter.
async fn adds_a_voter(distance: Distance, tune: fn(&mut NodeSettings)) {
    let mut nodes = Nodes::apart(3, distance, tune).await;
    let newcomer = nodes.newcomer().await;
    let member = nodes.add(newcomer, 4).await;
    let voters = nodes
        .controllers
        .iter()
        .map(support::raft::nodes::Controller::id)
        .collect();
    nodes.step(&Step::SetVoters(voters)).await;
    let votes = |place: usize| {
        let membership = nodes.controllers[place]
            .node()
            .read(|state| state.membership.clone())
            .unwrap()
            .membership;
        membership.voters().contains(&member.id)
    };
    eventually("the newcomer knows that it votes", SOON, async || {
        expect(votes(newcomer), String::new)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_profile_replaces_its_leader_over_50_ms() {
    replaces_its_leader(Distance::of(50), local).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_profile_adds_a_voter_over_50_ms() {
    adds_a_voter(Distance::of(50), local_heartbeat).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn far_profile_replaces_its_leader_over_300_ms() {
    replaces_its_leader(Distance::of(300), far).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn far_profile_adds_a_voter_over_300_ms() {
    adds_a_voter(Distance::of(300), far).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_detects_round_trips_above_its_limit() {
    let nodes = Nodes::apart(3, Distance::of(250), short).await;
    eventually("a leader finds both links slow", SOON, async || {
        let node = nodes.controllers[nodes.leader().await].node();
        let allowed_ms = node.settings().timing().round_trip_ms_max();
        let measured = node.links().round_trips();
        let slow = measured.iter().filter(|link| link.typical_ms > allowed_ms).count();
        expect(slow == 2, || format!("{measured:?}, {allowed_ms} ms are allowed"))
    })
    .await;
}
