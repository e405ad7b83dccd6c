//! One stall or death at a chosen step of a change of leader. The steps are a voter's syncs: each message of an election
//! follows one.

use std::time::Duration;

use nix::sys::signal::Signal;
use pilothouse_proto::admin::StatusResponse;
use rand::prelude::*;
use tokio::task::spawn_local;

use crate::clock::pause;
use crate::daemon::Daemon;
use crate::host::{Host, Setting};
use crate::invariants::writes_resume::{self, AFTER_LOST_SUCCESSOR, AFTER_RECOVERY};
use crate::network::between;
use crate::operator;
use crate::plan::pick;
use crate::world::World;

/// The syncs of a voter from the start of an election to the first entry of its winner.
const STEPS: i64 = 6;
/// Longer than an election takes after a silent leader.
const STEP_TIMEOUT_MS: u64 = 3_000;
/// Longer than the command takes to reach the leader.
const COMMAND_MS: u64 = 500;
/// Around the timeouts of a transfer, a pre-vote, an append and a vote.
const STALLS_MS: [u64; 6] = [2_000, 6_000, 10_000, 17_000, 17_000, 30_000];

#[derive(Debug, Clone, Copy)]
enum Stalled {
    Disk,
    Links,
    Process,
}

/// The leader stays dead.
pub(crate) async fn in_election(world: &World, leader: &Daemon, others: &[&Daemon], rng: &mut StdRng) {
    leader.hold();
    stall(world, "an election", others, rng).await;
    writes_resume::demand(world, others, AFTER_RECOVERY).await;
    leader.release();
}

/// The leader stops for good, or an operator moves the leadership.
pub(crate) async fn in_handover(world: &'static World, leader: &Daemon, voters: &[&Daemon], rng: &mut StdRng) {
    let stops = rng.random();
    if stops {
        leader.stop();
    } else {
        spawn_local(world.command("cluster transfer"));
    }
    stall(world, "a handover", voters, rng).await;
    writes_resume::demand(world, voters, AFTER_RECOVERY).await;
    if stops {
        leader.release();
    }
}

pub(crate) async fn kill_successor(
    world: &'static World,
    status: &StatusResponse,
    voters: &[&Daemon],
    rng: &mut StdRng,
) {
    let followers = operator::voters(status).into_iter().filter(|id| *id != status.leader);
    let id = followers.choose(rng).unwrap();
    let successor = world.member(status, id).unwrap();
    spawn_local(async move { world.command(&format!("cluster transfer --to {id}")).await });
    let host = successor.host.get();
    // Otherwise it dies before the request, while it still counts as live.
    if rng.random() {
        reach_step(&[host], rng.random_range(1..=STEPS)).await;
    }
    // A host that loses its power closes no connection.
    if rng.random() {
        world.network.cut(&between(&[host], &hosts(voters)));
    }
    successor.hold();
    host.set(Setting::StallAtSync, 0);
    // A write before the handover would prove nothing.
    pause(COMMAND_MS).await;
    writes_resume::demand(world, voters, AFTER_LOST_SUCCESSOR - Duration::from_millis(COMMAND_MS)).await;
    successor.release();
}

/// Stalls some of the voters, from the moment at which one of them reaches a step.
async fn stall(world: &World, during: &str, voters: &[&Daemon], rng: &mut StdRng) {
    let count = rng.random_range(1..=voters.len());
    let victims: Vec<_> = voters.sample(rng, count).copied().collect();
    let stalled = pick(
        rng,
        &[
            Stalled::Disk,
            Stalled::Disk,
            Stalled::Disk,
            Stalled::Links,
            Stalled::Process,
        ],
    );
    let step = rng.random_range(1..=STEPS);
    let ms = pick(rng, &STALLS_MS);
    let own = hosts(&victims);
    let is_reached = reach_step(&own, step).await;
    eprintln!("STALL of {stalled:?} at step {step} on {own:?} for {ms} ms");
    world
        .record()
        .count(format!("stalls at step {step} of {during}"), is_reached.into());
    if let Stalled::Disk = stalled {
        pause(ms).await;
    }
    own.iter().for_each(|host| host.set(Setting::StallAtSync, 0));
    match stalled {
        Stalled::Disk => {}
        Stalled::Links => world.network.cut_for(&between(&own, &hosts(voters)), ms).await,
        Stalled::Process => {
            victims.iter().for_each(|victim| victim.signal(Signal::SIGSTOP));
            pause(ms).await;
            victims.iter().for_each(|victim| victim.signal(Signal::SIGCONT));
        }
    }
    eprintln!("THE STALL HAS ENDED");
}

/// Returns whether a disk has reached the step. It then waits there.
async fn reach_step(hosts: &[Host], step: i64) -> bool {
    hosts.iter().for_each(|host| host.set(Setting::StallAtSync, step));
    for _ in 0..STEP_TIMEOUT_MS / 5 {
        if hosts.iter().any(|host| host.is_stalled()) {
            return true;
        }
        pause(5).await;
    }
    false
}

pub(crate) fn hosts(daemons: &[&Daemon]) -> Vec<Host> {
    daemons.iter().map(|daemon| daemon.host.get()).collect()
}
