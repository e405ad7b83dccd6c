//! Each fault begins, lasts for a random time, and is repaired.

use futures::future::join_all;
use nix::sys::signal::Signal;
use rand::prelude::*;
use tokio::task::spawn_local;

use crate::clients::{call_about_new_router, next_write, read_at_once};
use crate::clock::pause;
use crate::daemon::Daemon;
use crate::host::{self, DISK_BYTES, Host, Setting};
use crate::network::{Link, between};
use crate::plan::{Fault, pick};
use crate::world::{SYNC_US, World};

const DAY_MS: i64 = 24 * 3_600_000;
const CLOCK_JUMPS_MS: [i64; 6] = [-DAY_MS, -10_000, 10_000, 3_600_000, 5 * DAY_MS, 70 * 365 * DAY_MS];

pub(crate) async fn inflict(world: &'static World, fault: Fault, leader: &'static Daemon, rng: &mut StdRng) {
    let victim = if rng.random_bool(0.7) {
        leader
    } else {
        pick(rng, &world.controllers())
    };
    let (router, ms) = (pick(rng, &world.routers()), rng.random_range(500..3_000));
    // Half of the restarts are quicker than an election.
    let down_ms = pick(rng, &[0, ms]);
    let either = pick(rng, &[victim, victim, victim, router]);
    pause(pick(rng, &[0, 20, 100, 700]) + rng.random_range(0..50)).await;
    let host = either.host.get();
    eprintln!("FAULT {fault}");
    match fault {
        Fault::Kill => {
            let written = next_write(world).await;
            restart(victim, down_ms, || {}).await;
            spawn_local(read_at_once(world, victim, written));
        }
        Fault::Stop => either.signal(Signal::SIGTERM),
        Fault::Freeze => {
            either.signal(Signal::SIGSTOP);
            pause(ms).await;
            either.signal(Signal::SIGCONT);
        }
        Fault::PowerCut => cut_power(world, victim, &[victim], down_ms, rng).await,
        Fault::PowerCutOfAll => {
            let all = [world.controllers(), world.routers()].concat();
            cut_power(world, victim, &all, down_ms, rng).await;
        }
        Fault::RouterPowerCut => cut_power(world, router, &[router], down_ms, rng).await,
        Fault::SlowDisk => {
            let slow_us = rng.random_range(50_000..2_000_000);
            set_for(host, Setting::SyncUs, slow_us, ms, pick(rng, &SYNC_US)).await;
        }
        Fault::FullDisk => fill_disk(either, pick(rng, &[0, 10 << 20, 100 << 20]), ms).await,
        Fault::DamagedSnapshot => restart(victim, down_ms, || damage_snapshot(world, victim, rng)).await,
        Fault::RouterDamage => restart(router, down_ms, || damage_router(world, router, rng)).await,
        Fault::Partition if rng.random_bool(0.25) => fall_behind(world, victim, rng).await,
        Fault::Partition | Fault::OneWayCut | Fault::RandomCuts => {
            cut_links(world, &links_to_cut(world, fault, victim.host.get(), rng), ms).await;
        }
        Fault::LossyLinks => {
            world.network.lossy.set(Some(host));
            pause(ms).await;
            world.network.lossy.set(None);
        }
        Fault::ResetConnections => {
            for _ in 0..3 {
                world.network.resets.notify_waiters();
                pause(rng.random_range(0..300)).await;
            }
        }
        Fault::ClockJump => {
            let by_ms = pick(rng, &CLOCK_JUMPS_MS);
            spawn_local(call_about_new_router(world));
            set_for(host, Setting::ClockOffsetMs, by_ms, ms, 0).await;
        }
        Fault::WrongNames => {
            world.nameserver.wrong.set(true);
            world.network.resets.notify_waiters();
            pause(ms).await;
            world.nameserver.wrong.set(false);
        }
    }
}

async fn cut_links(world: &World, links: &[Link], ms: u64) {
    let hosts: Vec<_> = links.iter().map(|(from, to)| (from.0, to.0)).collect();
    eprintln!("cutting {hosts:?} for {ms} ms");
    world.network.cut_for(links, ms).await;
}

async fn set_for(host: Host, setting: Setting, value: i64, ms: u64, afterwards: i64) {
    eprintln!("{setting:?} of host {} is {value} for {ms} ms", host.0);
    host.set(setting, value);
    pause(ms).await;
    host.set(setting, afterwards);
}

/// A controller does not start on a full disk, and ends when a write fails.
async fn fill_disk(daemon: &Daemon, free_bytes: i64, ms: u64) {
    let excuse = u32::from(daemon.kind == "controller");
    daemon.excuses.update(|excuses| excuses + excuse);
    set_for(daemon.host.get(), Setting::UsedBytes, DISK_BYTES - free_bytes, ms, 0).await;
    pause(1_100).await;
    daemon.excuses.update(|excuses| excuses - excuse);
}

async fn restart(daemon: &Daemon, down_ms: u64, meanwhile: impl FnOnce()) {
    daemon.hold();
    meanwhile();
    pause(down_ms).await;
    daemon.release();
}

/// Strikes right after an acknowledgement, while one disk is behind. Peers get no sign of it until the host is back.
async fn cut_power(world: &'static World, slowest: &Daemon, daemons: &[&Daemon], down_ms: u64, rng: &mut StdRng) {
    let slow = slowest.host.get();
    slow.set(Setting::SyncUs, pick(rng, &[5_000, 300_000]));
    next_write(world).await;
    slow.set(Setting::SyncUs, pick(rng, &SYNC_US));
    let outages = daemons.iter().map(|daemon| {
        daemon.hold();
        world
            .record()
            .count("unsynced writes at power cuts", host::cut_power(&daemon.data(), rng));
        let down_ms = rng.random_range(down_ms / 2..=down_ms);
        async move {
            world
                .network
                .cut_for(&between(&[daemon.host.get()], &hosts(world)), down_ms)
                .await;
            daemon.release();
        }
    });
    join_all(outages).await;
    spawn_local(call_about_new_router(world));
}

/// Cuts a controller off until it may need a snapshot, and takes its power while that arrives.
async fn fall_behind(world: &'static World, victim: &Daemon, rng: &mut StdRng) {
    let links = between(&[victim.host.get()], &hosts(world));
    let writes = async {
        pause(1_500).await;
        join_all((0..8).map(|_| call_about_new_router(world))).await;
    };
    tokio::join!(world.network.cut_for(&links, 7_000), writes);
    let arrives = || {
        host::files(&victim.data().join("snapshots"))
            .iter()
            .any(|path| path.extension() == Some("partial".as_ref()))
    };
    for _ in 0..1_500 {
        if arrives() {
            world.record().count("power cuts during a snapshot", 1);
            pause(pick(rng, &[0, 3, 10, 30, 60])).await;
            return restart(victim, 0, || _ = host::cut_power(&victim.data(), rng)).await;
        }
        pause(1).await;
    }
}

/// Damages the newest snapshot, if the controller keeps another one to fall back to.
fn damage_snapshot(world: &World, controller: &Daemon, rng: &mut StdRng) {
    let mut snapshots = host::files(&controller.data().join("snapshots"));
    snapshots.retain(|path| path.extension().is_some_and(|extension| extension == "snapshot"));
    if let [.., _, newest] = &snapshots[..] {
        host::damage(newest, rng);
        world.record().count("damaged snapshots", 1);
    }
}

fn damage_router(world: &World, router: &Daemon, rng: &mut StdRng) {
    for path in host::files(&router.data()) {
        if rng.random() {
            host::damage(&path, rng);
            if path.ends_with("list.current") {
                world.record().begin_new_history(&router.name);
            }
        }
    }
}

fn hosts(world: &World) -> Vec<Host> {
    [world.controllers(), world.routers()]
        .concat()
        .iter()
        .map(|daemon| daemon.host.get())
        .collect()
}

/// Clients and operators still reach both sides.
fn links_to_cut(world: &World, fault: Fault, victim: Host, rng: &mut StdRng) -> Vec<Link> {
    let all = hosts(world);
    let (with, without): (Vec<_>, Vec<_>) = all.iter().partition(|host| **host == victim || rng.random_bool(0.2));
    let outgoing: bool = rng.random();
    match fault {
        Fault::OneWayCut => between(&[victim], &all)
            .into_iter()
            .filter(|(from, _)| (*from == victim) == outgoing)
            .collect(),
        Fault::RandomCuts => between(&all, &all)
            .into_iter()
            .filter(|_| rng.random_bool(0.15))
            .collect(),
        _ => between(&with, &without),
    }
}
