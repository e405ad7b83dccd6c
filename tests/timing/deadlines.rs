//! How long a stop, a failover and a ban take with the default timeouts.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use pilothouse_conformance::client::{FakeRouter, hello};
use pilothouse_controller::lifecycle::stopping::STOP_WITHIN;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_raft::settings::{ELECTION_MS_MAX, ELECTION_MS_MIN};
use tonic::transport::Channel;

use crate::{ALONE, found};
use support::probe::Probe;

/// Ends the leader with a signal. Returns the time until its exit, and the longest gap in writes through the others.
async fn end_the_leader(signal: Signal) -> (Duration, Duration) {
    let mut fleet = found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let (leader, mut others) = (fleet.leader().await, fleet.router_ports());
    others.remove(leader);
    let probe = Probe::start("probe", &others);
    let (mark, began) = (probe.mark().await, Instant::now());
    fleet.controllers[leader].1.process().signal(signal);
    fleet.controllers[leader].1.ended().await;
    let took = began.elapsed();
    probe.acked_for(mark, took + Duration::from_secs(2)).await;
    let gap = probe.longest_gap(mark);
    println!("after {signal}: exit in {took:?}, longest gap in writes {gap:?}");
    (took, gap)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_is_replaced_before_its_lease_ends() {
    let _alone = ALONE.lock().await;
    let (took, gap) = end_the_leader(Signal::SIGTERM).await;
    assert!(took < STOP_WITHIN && gap < Duration::from_millis(ELECTION_MS_MIN));
}

/// openraft alone would wait for the lease and then for an election timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashed_leader_is_replaced_when_its_lease_ends() {
    let _alone = ALONE.lock().await;
    let (_, gap) = end_the_leader(Signal::SIGKILL).await;
    assert!(gap < Duration::from_millis(ELECTION_MS_MAX + ELECTION_MS_MIN));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ban_ends_sessions_on_every_controller_within_a_second() {
    let _alone = ALONE.lock().await;
    let (fleet, mut sessions) = (found(3).await, Vec::new());
    for port in fleet.router_ports() {
        let channel = Channel::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let mut session = FakeRouter::open(channel.connect().await.unwrap(), Some(hello("edge-1")))
            .await
            .unwrap();
        assert!(matches!(session.next().await, Ok(Some(Kind::Welcome(_)))));
        sessions.push(session);
    }
    let began = Instant::now();
    fleet.cli(&["routers", "ban", "edge-1"]).await.is(0, "");
    for session in &mut sessions {
        while !matches!(session.next().await.unwrap().unwrap(), Kind::Goodbye(_)) {}
    }
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}
