//! Faults that last while a majority can talk. Writes must go on during them.

use std::time::Duration;

use futures::future::{Either, select};
use nix::sys::signal::Signal;
use rand::prelude::*;
use tokio::time::Instant;

use crate::clock::{pause, until};
use crate::daemon::Daemon;
use crate::host::{DISK_BYTES, Host, Setting};
use crate::network::between;
use crate::plan::{Hardship, pick};
use crate::world::{SYNC_US, World};
use crate::{clients, operator};

/// Unbroken writes renew a leader's lease, and hide that its heartbeats do not.
const IDLE_MS: u64 = 1_000;
/// Longer than the leader takes to hear of the members' free space.
const DEMANDED_FOR: Duration = Duration::from_secs(8);

pub(crate) async fn endure(world: &'static World, hardship: Hardship, rng: &mut StdRng) {
    // Among three voters, a leader that reaches one has its majority.
    let voters_min = if hardship == Hardship::LeaderReachesOne { 4 } else { 3 };
    let status = operator::grow(world, voters_min, rng).await;
    let voters = operator::voters(&status);
    let voters: Vec<_> = voters.iter().filter_map(|id| world.member(&status, *id)).collect();
    let leader = world.member(&status, status.leader).unwrap();
    let others: Vec<_> = voters
        .iter()
        .copied()
        .filter(|one| one.number != leader.number)
        .collect();
    let hosts = |daemons: &[&Daemon]| -> Vec<Host> { daemons.iter().map(|one| one.host.get()).collect() };
    let (all, head, rest) = (hosts(&voters), [leader.host.get()], hosts(&others));
    eprintln!("HARDSHIP {hardship}");
    world.record().count(format!("hardship: {hardship}"), 1);
    let writes = |within_s| demand_writes(world, &others, within_s);
    match hardship {
        Hardship::SlowLeaderLinks => {
            world
                .network
                .slow
                .replace((between(&head, &rest), pick(rng, &[60, 150, 400, 1_000])));
            writes(5).await;
        }
        Hardship::SlowLinks => {
            world.network.slow.replace((between(&all, &all), pick(rng, &[60, 150])));
            writes(5).await;
        }
        Hardship::SlowDisksAndKill => {
            let sync_us = pick(rng, &[350_000, 600_000, 1_000_000]);
            all.iter().for_each(|host| host.set(Setting::SyncUs, sync_us));
            leader.hold();
            writes(15).await;
            leader.release();
        }
        Hardship::SlowLeaderDisk => {
            head[0].set(Setting::SyncUs, 3_000_000);
            writes(5).await;
        }
        Hardship::Stalls => beside(stall(&voters, rng), writes(5)).await,
        Hardship::LeaderReachesOne => {
            beside(world.network.cut_for(&between(&head, &rest[1..]), 60_000), writes(5)).await
        }
        Hardship::ShortOfDisk => {
            pick(rng, &all).set(Setting::UsedBytes, DISK_BYTES - (100 << 20));
            writes(5).await;
        }
    }
    world.network.heal();
    for host in all {
        host.set(Setting::SyncUs, pick(rng, &SYNC_US));
        host.set(Setting::UsedBytes, 0);
    }
    voters.iter().for_each(|voter| voter.signal(Signal::SIGCONT));
}

/// Demands writes through these controllers, each within `within_s` of the one before, or of the fault.
async fn demand_writes(world: &World, through: &[&Daemon], within_s: u64) {
    let (began, mut last) = (Instant::now(), Instant::now());
    while last - began < DEMANDED_FOR {
        pause(IDLE_MS).await;
        let write = async || clients::write(world, pick(&mut rand::rng(), through)).await;
        until("a write during the fault", write).await;
        let gap = std::mem::replace(&mut last, Instant::now()).elapsed();
        assert!(
            gap <= Duration::from_secs(within_s),
            "liveness: no write for {gap:?} during the fault"
        );
    }
}

/// Stops one voter after the other, as a processor quota does.
async fn stall(voters: &[&Daemon], rng: &mut StdRng) {
    loop {
        let voter = pick(rng, voters);
        voter.signal(Signal::SIGSTOP);
        pause(800).await;
        voter.signal(Signal::SIGCONT);
        pause(rng.random_range(200..1_000)).await;
    }
}

async fn beside(fault: impl Future, demand: impl Future) {
    let (fault, demand) = (std::pin::pin!(fault), std::pin::pin!(demand));
    assert!(
        matches!(select(fault, demand).await, Either::Right(_)),
        "liveness: the fault ended first"
    );
}
