//! Kills and freezes controllers under load, one of which has a slow disk. Leaders restart faster than an election. In
//! the end every acknowledged write is on every controller, and their states are equal.
//!
//! This takes minutes and needs an optimized build, so `cargo test` omits it:
//! `CHAOS_PROGRAM=target/release/pilothouse cargo test --test chaos -- --nocapture`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]
#![allow(clippy::print_stdout, reason = "what was measured is shown with --nocapture")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use support::fleet::Fleet;
use support::probe::{client, registration};
use support::process::{binary, write_script};
use support::{eventually, expect};

/// Minimum number of acknowledged writes.
const WRITES: usize = 100_000;
/// Number of leaders that are killed during these writes, at equal distances.
const KILLS: usize = 30;
/// Concurrent registrations on each controller.
const WRITERS: usize = 48;
/// Timeout of one registration.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// Delay before the next attempt after an error.
const AGAIN_AFTER: Duration = Duration::from_millis(5);
/// Longest time between two kills: enough for an election and the writes.
const ROUND_WITHIN: Duration = Duration::from_secs(60);
/// Additional duration of each sync on the slow disk, in microseconds: ten times that of a good disk.
const SLOW_SYNC_US: u32 = 1_500;

/// All attempted writes, and those that were acknowledged.
#[derive(Debug, Default)]
struct Ledger {
    tried: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
}

type Shared = Arc<Mutex<Ledger>>;

async fn write(port: u16, writer: usize, ledger: Shared) {
    let mut client = client(port);
    let mut pause = interval(AGAIN_AFTER);
    for number in 0.. {
        let id = format!("chaos-{port}-{writer}-{number}");
        ledger.lock().unwrap().tried.insert(id.clone());
        match timeout(ANSWERED_WITHIN, client.register(registration(&id))).await {
            Ok(Ok(_)) => drop(ledger.lock().unwrap().acknowledged.insert(id)),
            _ => drop(pause.tick().await),
        }
    }
}

/// Creates a script that runs the program with slower syncs.
fn slow(program: &Path, folder: &Path) -> PathBuf {
    let path = folder.join("slow");
    let inject = format!("fsync,fdatasync:delay_exit={SLOW_SYNC_US}");
    let trace = "strace -D -f -qq --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync";
    let script = format!("exec {trace} -e inject={inject} '{}' \"$@\"", program.display());
    write_script(&path, &script);
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_acknowledged_write_is_on_every_controller() {
    let program = std::env::var_os("CHAOS_PROGRAM").map_or_else(|| PathBuf::from(binary()), PathBuf::from);
    let program = std::fs::canonicalize(program).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::found_by(&program, "", 3).await;
    fleet.controllers[2].1.kill().await;
    fleet.controllers[2].1.program = slow(&program, folder.path());
    fleet.controllers[2].1.run();
    fleet.settled(3).await;

    let (ledger, mut load, began) = (Shared::default(), JoinSet::new(), Instant::now());
    for port in fleet.router_ports() {
        (0..WRITERS).for_each(|writer| drop(load.spawn(write(port, writer, ledger.clone()))));
    }
    let acknowledged = || ledger.lock().unwrap().acknowledged.len();
    for kill in 1..=KILLS {
        let goal = WRITES * kill / KILLS;
        eventually("writes are acknowledged", ROUND_WITHIN, async || {
            expect(acknowledged() >= goal, || {
                format!("{} of {goal} after {} kills", acknowledged(), kill - 1)
            })
        })
        .await;
        let leader = fleet.leader().await;
        let other = (leader + 1) % 3;
        if kill % 5 == 0 {
            fleet.controllers[other].1.process().signal(Signal::SIGSTOP);
        }
        fleet.controllers[leader].1.kill().await;
        fleet.controllers[leader].1.run();
        if kill % 5 == 0 {
            // Keep it frozen until the others continue without it.
            let before = acknowledged();
            eventually("writes go on without it", ROUND_WITHIN, async || {
                expect(acknowledged() > before, String::new)
            })
            .await;
            fleet.controllers[other].1.process().signal(Signal::SIGCONT);
        }
    }
    load.shutdown().await;
    let took = began.elapsed();
    fleet.settled(3).await;

    // Finalizing compares the states of all members at the same log index.
    let raised = fleet.cli(&["cluster", "upgrade", "finalize"]).await;
    let compared = fleet.cli(&["cluster", "upgrade", "status", "-o", "json"]).await.json();
    let states = compared["controllers"].as_array().unwrap().iter();
    let differing = states.filter(|controller| controller["state"] != "equal").count();
    let listed = fleet.cli(&["routers", "list", "-o", "json"]).await.json();
    let registered = |router: &&Value| router["registered"] == true;
    let held = listed["routers"].as_array().unwrap().iter().filter(registered);
    let held: BTreeSet<String> = held.map(|router| router["id"].as_str().unwrap().to_owned()).collect();
    let ledger = ledger.lock().unwrap();
    let lost = ledger.acknowledged.difference(&held).count();
    let extra = held.difference(&ledger.tried).count();
    println!(
        "{} acknowledged in {} s, {KILLS} leaders restarted; lost {lost}, extra {extra}, differing {differing}",
        ledger.acknowledged.len(),
        took.as_secs(),
    );
    assert_eq!(
        (lost, extra, differing, raised.code),
        (0, 0, 0, 0),
        "{}{compared}",
        raised.err
    );
}
