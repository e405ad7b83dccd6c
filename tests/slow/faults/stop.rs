//! Stops of real processes: an orderly one, and an immediate one on a second signal. `tests/timing` has their
//! durations.

use nix::sys::signal::Signal;

use support::fleet::Fleet;
use support::probe::Probe;
use support::{SOON, eventually, expect, http};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_hands_over_and_exits_with_0() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let leader = fleet.leader().await;
    let others: Vec<_> = (0..3)
        .filter(|place| *place != leader)
        .map(|place| fleet.router_ports()[place])
        .collect();
    let probe = Probe::start("probe", &others);
    probe.continues().await;
    fleet.controllers[leader].1.process().signal(Signal::SIGTERM);
    let status = fleet.controllers[leader].1.ended().await;
    assert_eq!(status.code(), Some(0), "{}", fleet.controllers[leader].1.log());
    fleet.controllers[leader]
        .1
        .says("stopping: leadership handed over")
        .await;
    let log = fleet.controllers[leader].1.log();
    assert!(!log.contains("raft stopped"), "a stop is no error: {log}");
    probe.continues().await;
    // The router is connected to the other controllers and still holds its list.
    let port = fleet.routers[0].0;
    let gone = u64::try_from(leader).unwrap() + 1;
    eventually("the router's sessions are with the others", SOON, || async {
        let status = http::get_json(port, "/api/v1/status").await?;
        let sessions = status["sessions"].as_array().cloned().unwrap_or_default();
        let open: Vec<_> = sessions
            .iter()
            .filter(|session| session["state"] != "connecting")
            .collect();
        let moved = open.len() == 2 && open.iter().all(|session| session["controller"] != gone);
        expect(moved, || status.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_signal_ends_a_stop_at_once() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    // A router that does not close its sessions makes the stop wait.
    let port = fleet.routers[0].0;
    let status = http::get_json(port, "/api/v1/status").await.unwrap();
    let mut sessions = status["sessions"].as_array().unwrap().iter();
    let serving = sessions.find_map(|session| session["controller"].as_u64()).unwrap();
    fleet.routers[0].1.process().signal(Signal::SIGSTOP);
    let unit = &mut fleet.controllers[usize::try_from(serving).unwrap() - 1].1;
    // The kernel would merge two pending signals of the same kind.
    unit.process().signal(Signal::SIGTERM);
    unit.process().signal(Signal::SIGINT);
    let code = unit.ended().await.code();
    assert!(matches!(code, Some(130 | 143)), "{code:?}: {}", unit.log());
    assert!(!unit.log().contains("sessions drained"), "{}", unit.log());
    // The controller restarts with all of its data.
    unit.run();
    fleet.routers[0].1.process().signal(Signal::SIGCONT);
    fleet.settled(3).await;
    fleet.routers_are_current().await;
}
