//! Tests of the promises in seconds. They need an optimized build and a quiet machine, so `cargo test` leaves them out
//! and they run one at a time: `cargo test --release --test timing`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]
#![allow(clippy::print_stdout, reason = "what was measured is shown with --nocapture")]

mod alerts;
mod deadlines;
mod endorsed;
mod floods;
mod gone_routers;
mod lean_router;
mod saves;
mod storms;

use std::time::Duration;

use nix::sys::signal::Signal;

use support::fleet::Fleet;
use support::probe::Probe;

#[allow(dead_code, reason = "shared with the benchmark, which uses all of it")]
#[path = "../bench/client/src/http2.rs"]
mod http2;

/// Held by the running test.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// How long a follower is paused.
const PAUSE: Duration = Duration::from_secs(15);
/// How long writes are measured after a follower was killed, and after its restart.
const WATCHED: Duration = Duration::from_secs(3);
/// Longest gap between acknowledged writes when a follower fails.
const GAP_MAX: Duration = Duration::from_millis(100);
/// Number of rounds, of which the median counts: a busy disk delays single writes by as much.
const ROUNDS: usize = 3;

/// A cluster with the default timeouts.
async fn found(count: usize) -> Fleet {
    Fleet::found_by(support::process::binary().as_ref(), "", count).await
}

/// Pauses a follower and continues it, then kills and restarts it. Returns the longest gap in writes.
async fn disturb_follower(fleet: &mut Fleet, follower: usize, probe: &Probe) -> Duration {
    let mut longest = Duration::ZERO;
    for (what, watched) in [
        ("paused", PAUSE),
        ("continued", WATCHED),
        ("killed", WATCHED),
        ("restarted", WATCHED),
    ] {
        let mark = probe.mark().await;
        let unit = &mut fleet.controllers[follower].1;
        match what {
            "paused" => unit.process().signal(Signal::SIGSTOP),
            "continued" => unit.process().signal(Signal::SIGCONT),
            "killed" => unit.kill().await,
            _ => unit.run(),
        }
        probe.acked_for(mark, watched).await;
        let gap = probe.longest_gap(mark);
        println!("the longest gap in writes was {gap:?} after a follower was {what}");
        longest = longest.max(gap);
        if what == "continued" {
            fleet.settled(3).await;
            // Calls to it did not pile up during the pause: it got a few connections, not hundreds of cancelled calls.
            let log = fleet.controllers[follower].1.log();
            assert!(!log.contains("recv_reset"), "{log}");
        }
    }
    longest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_or_killed_follower_causes_no_election_and_no_gap() {
    let _alone = ALONE.lock().await;
    let mut fleet = found(3).await;
    let leader = fleet.leader().await;
    let before = fleet.status().await;
    let follower = (leader + 1) % 3;
    let ports: Vec<_> = (0..3)
        .filter(|place| *place != follower)
        .map(|place| fleet.router_ports()[place])
        .collect();
    let probe = Probe::start("probe", &ports);
    let mut gaps = Vec::new();
    for _ in 0..ROUNDS {
        gaps.push(disturb_follower(&mut fleet, follower, &probe).await);
        let after = fleet.settled(3).await;
        assert_eq!(
            (&after["term"], &after["leader"]),
            (&before["term"], &before["leader"]),
            "there was an election"
        );
    }
    gaps.sort_unstable();
    assert!(gaps[ROUNDS / 2] < GAP_MAX, "{gaps:?}");
}
