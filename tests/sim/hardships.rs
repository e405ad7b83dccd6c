//! Faults that last. Writes must go on while a majority can talk, and resume soon after each fault.

use std::time::Duration;

use futures::future::{Either, join_all, select};
use nix::sys::signal::Signal;
use pilothouse_proto::admin::ForgetRoutersRequest;
use pilothouse_proto::admin::admin_client::AdminClient;
use rand::prelude::*;
use tokio::time::Instant;

use crate::clock::{pause, until};
use crate::daemon::Daemon;
use crate::host::{DISK_BYTES, Host, Setting};
use crate::invariants::writes_resume::{self, AFTER_RECOVERY};
use crate::network::between;
use crate::plan::{Hardship, pick};
use crate::stalls::{self, hosts};
use crate::world::{ADMIN, OPERATOR, SYNC_US, World};
use crate::{clients, copies, operator};

/// Unbroken writes renew a leader's lease, and hide that its heartbeats do not.
const IDLE_MS: u64 = 1_000;
/// Longer than the leader takes to hear of the members' free space.
const DEMANDED_FOR: Duration = Duration::from_secs(8);
/// A leader that commits nothing hands over after 10 s, and a client's last attempt before that takes time too.
const WITHOUT_COMMITS_S: u64 = 25;
/// One sync of an uneven disk takes up to 3.75 s, and a write may have to wait for a sync that is already running.
const TWO_SLOW_SYNCS_MS: u64 = 8_000;
/// Each of these commands appends 64 entries at once.
const BULK_JOBS: usize = 4;

pub(crate) async fn endure(world: &'static World, hardship: Hardship, rng: &mut StdRng) {
    let status = operator::grow(world, voters_min(hardship, rng), rng).await;
    let voters = operator::voters(&status);
    let voters: Vec<_> = voters.iter().filter_map(|id| world.member(&status, *id)).collect();
    let leader = world.member(&status, status.leader).unwrap();
    let others: Vec<_> = voters
        .iter()
        .copied()
        .filter(|one| one.number != leader.number)
        .collect();
    let (all, head, rest) = (hosts(&voters), [leader.host.get()], hosts(&others));
    let links = between(&all, &all);
    count(world, hardship, voters.len());
    let writes = |within_s| demand_writes(world, &others, within_s);
    match hardship {
        Hardship::SlowLeaderLinks => {
            let delay_ms = pick(rng, &[60, 150, 400, 1_000]);
            world.network.slow_down(&between(&head, &rest), || delay_ms);
            writes(5).await;
        }
        Hardship::SlowLinks => {
            world.network.slow_down(&links, || rng.random_range(30..=150));
            writes(5).await;
        }
        Hardship::SlowDisksAndKill => {
            let sync_us = pick(rng, &[350_000, 600_000, 1_000_000]);
            all.iter().for_each(|host| host.set(Setting::SyncUs, sync_us));
            without(world, leader, patiently(world, writes(15))).await;
        }
        Hardship::UnevenDisksAndKill => {
            // Without the leader, every majority needs one of them.
            for host in rest.sample(rng, all.len() / 2) {
                host.set(Setting::SyncUs, rng.random_range(500_000..=2_500_000));
            }
            without(world, leader, patiently(world, writes(30))).await;
        }
        Hardship::UnevenLinksAndKill => {
            world.network.slow_down(&links, || rng.random_range(40..=150));
            without(world, leader, writes(8)).await;
        }
        Hardship::LeaderIsWalledIn => {
            wall_in(world, leader).await;
            writes(5).await;
        }
        Hardship::SlowLeaderDisk => {
            head[0].set(Setting::SyncUs, 3_000_000);
            writes(5).await;
        }
        Hardship::Stalls => beside(stall(&voters, rng), writes(5)).await,
        Hardship::LeaderReachesOne => {
            beside(world.network.cut_for(&between(&head, &rest[1..]), 60_000), writes(5)).await
        }
        Hardship::LeaderReachesLaggard => leave_with_laggard(world, leader, &others, rng).await,
        Hardship::ShortOfDisk => {
            pick(rng, &all).set(Setting::UsedBytes, DISK_BYTES - (100 << 20));
            writes(5).await;
        }
        Hardship::LeaderDiskStallsAfterCut => stall_disk_after_cut(world, leader, &others).await,
        Hardship::LeaderDropsLargePackets => drop_large_packets(world, leader, &others).await,
        Hardship::StuckLeaderIsBusy => stick_with_backlog(world, leader, &others).await,
        Hardship::LeaderFeedsLaggard => feed_laggard(world, leader, &others).await,
        Hardship::StalledElection => stalls::in_election(world, leader, &others, rng).await,
        Hardship::StalledHandover => stalls::in_handover(world, leader, &voters, rng).await,
        Hardship::SuccessorDies => stalls::kill_successor(world, &status, &voters, rng).await,
        Hardship::CopiedController => copies::start_beside(world, leader, &others, rng).await,
    }
    repair(world, leader, &voters, rng);
    writes_resume::demand(world, &voters, AFTER_RECOVERY).await;
}

fn count(world: &World, hardship: Hardship, voters: usize) {
    eprintln!("HARDSHIP {hardship}");
    world.record().count(format!("hardship: {hardship}"), 1);
    world.record().count(format!("hardships with {voters} voters"), 1);
}

fn voters_min(hardship: Hardship, rng: &mut StdRng) -> usize {
    match hardship {
        // Among three voters, a leader that reaches one has its majority.
        Hardship::LeaderReachesOne => 4,
        Hardship::LeaderReachesLaggard | Hardship::LeaderFeedsLaggard => 5,
        Hardship::UnevenDisksAndKill | Hardship::UnevenLinksAndKill => pick(rng, &[3, 5]),
        Hardship::StalledElection | Hardship::StalledHandover | Hardship::SuccessorDies => pick(rng, &[3, 3, 3, 5]),
        _ => 3,
    }
}

fn repair(world: &World, leader: &Daemon, voters: &[&Daemon], rng: &mut StdRng) {
    world.network.heal();
    // A leader that has finished its own demotion is no voter.
    leader.host.get().set(Setting::StallAtSync, 0);
    for voter in voters {
        voter.host.get().set(Setting::SyncUs, pick(rng, &SYNC_US));
        voter.host.get().set(Setting::UsedBytes, 0);
        voter.host.get().set(Setting::StallAtSync, 0);
        voter.signal(Signal::SIGCONT);
    }
}

/// Kills the leader for the time of a demand, and counts the terms that its succession took.
async fn without(world: &World, leader: &Daemon, demand: impl Future) {
    let term = async || until("a leader", async || world.status().await).await.term;
    let before = term().await;
    leader.hold();
    demand.await;
    let terms = term().await - before;
    world.record().count(format!("successions in {terms} terms"), 1);
    leader.release();
}

/// Lets clients outwait two slow syncs. A client that gives up earlier misses writes that the cluster commits.
async fn patiently(world: &World, demand: impl Future) {
    let usual_wait_ms = world.registration_wait_ms.replace(TWO_SLOW_SYNCS_MS);
    demand.await;
    world.registration_wait_ms.set(usual_wait_ms);
}

/// Leaves the leader only a follower that has missed entries. A bare majority can talk, with or without that follower.
async fn leave_with_laggard(world: &World, leader: &Daemon, others: &[&Daemon], rng: &mut StdRng) {
    let head = [leader.host.get()];
    let rest: Vec<Host> = others.iter().map(|other| other.host.get()).collect();
    world.network.cut(&between(&head, &rest[..1]));
    for _ in 0..rng.random_range(1..20) {
        until("a write", async || clients::write(world, leader).await).await;
        pause(500).await;
    }
    world.network.heal();
    world.network.cut(&between(&head, &rest[1..]));
    let apart = rng.random_range(0..2);
    world.network.cut(&between(&[rest[apart]], &rest));
    demand_writes(world, &others[2..], 8).await;
}

/// Cuts the leader off from so many followers that each of its majorities needs its own disk, and stalls that disk.
async fn stall_disk_after_cut(world: &World, leader: &Daemon, others: &[&Daemon]) {
    let head = leader.host.get();
    let cut_off = hosts(&others[..others.len() / 2]);
    world.network.cut(&between(&[head], &cut_off));
    head.set(Setting::StallAtSync, 1);
    // The leader notices nothing until a write reaches it, and the demanded ones may all go to followers that are cut off.
    let stuck_write = clients::write(world, leader);
    _ = tokio::join!(stuck_write, demand_writes(world, others, WITHOUT_COMMITS_S));
}

/// The leader's heartbeats pass, but one entry does not, and all later ones wait behind it.
async fn drop_large_packets(world: &World, leader: &Daemon, others: &[&Daemon]) {
    world.network.narrow.set(Some(leader.host.get()));
    clients::write_large(world, others[0]).await;
    demand_writes(world, others, WITHOUT_COMMITS_S).await;
}

/// More entries wait behind the large one than a voter may lack and still count as caught up.
async fn stick_with_backlog(world: &World, leader: &Daemon, others: &[&Daemon]) {
    let channel = until("a connection", async || {
        world
            .connect(OPERATOR, leader, ADMIN)
            .await
            .ok_or("it failed".to_owned())
    })
    .await;
    world.network.narrow.set(Some(leader.host.get()));
    for job in 0..BULK_JOBS {
        let ids = (0..64).map(|number| format!("banned-{job}-{number:050}")).collect();
        let mut client = AdminClient::new(channel.clone());
        tokio::task::spawn_local(async move { client.forget_routers(ForgetRoutersRequest { ids, ban: true }).await });
    }
    drop_large_packets(world, leader, others).await;
}

/// The leader keeps only a follower on a thin link, which lacks a megabyte. The others need that follower's vote.
async fn feed_laggard(world: &World, leader: &Daemon, others: &[&Daemon]) {
    let head = [leader.host.get()];
    let rest = hosts(others);
    world.network.thin.set(Some((head[0], rest[0])));
    // The entries are small, so the follower gets one within each lease.
    for _ in 0..150 {
        join_all((0..4).map(|_| clients::write_large(world, leader))).await;
        pause(20).await;
    }
    pause(rand::random_range(0..10_000)).await;
    world.network.cut(&between(&head, &rest[1..]));
    world.network.cut(&between(&rest[1..2], &rest));
    demand_writes(world, &others[2..], 8).await;
}

/// Demands that another controller takes over from a leader whose firewall drops new connections.
async fn wall_in(world: &World, leader: &Daemon) {
    world.network.walled_in.set(Some(leader.host.get()));
    until("a leader that can be dialed", async || {
        let status = world.status().await?;
        let leads = world.member(&status, status.leader).map(|one| one.number);
        (leads != Some(leader.number))
            .then_some(())
            .ok_or("it still leads".to_owned())
    })
    .await;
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
