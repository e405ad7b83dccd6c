//! A copy of a running controller starts on another host. With voters that have missed a write, it would have a majority.

use std::fs;

use nix::sys::signal::Signal;
use rand::prelude::*;

use crate::clients;
use crate::clock::{pause, until};
use crate::daemon::Daemon;
use crate::host::{Host, Setting};
use crate::network::between;
use crate::plan::pick;
use crate::stalls::hosts;
use crate::world::{SYNC_US, World};

const COPY_HOST: Host = Host(90);
/// The copy is offered a write this often. That takes longer than several elections.
const ATTEMPTS: usize = 3;

/// What keeps the voters that have the write from the election.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Absence {
    Stalled,
    CutOff,
    Killed,
}

pub(crate) async fn start_beside(world: &World, leader: &Daemon, followers: &[&Daemon], rng: &mut StdRng) {
    let is_older = |daemon: &Daemon| daemon.binary.get() != world.plan.choices.binary;
    // A voter of an older version calls nobody back, so it must be among those that have the write.
    let mut followers = followers.to_vec();
    followers.shuffle(rng);
    followers.sort_by_key(|follower| is_older(follower));
    let newer = followers.iter().filter(|follower| !is_older(follower)).count();
    let (away, rest) = followers.split_at(newer.min(followers.len() / 2));
    let informed = [rest, &[leader]].concat();
    let original = pick(rng, &informed);
    // An older copy, or one whose addresses were edited, can be told from a moved controller only while its original
    // still accepts connections.
    let is_edited = rng.random_bool(0.25);
    let absence = match is_edited || is_older(original) {
        true => Absence::Stalled,
        false => pick(rng, &[Absence::Stalled, Absence::CutOff, Absence::Killed]),
    };
    eprintln!("COPY of {}, edited: {is_edited}, {absence:?}", original.name);
    let kind = if is_older(original) { "an older" } else { "this" };
    world.record().count(format!("copies of {kind} version"), 1);

    away.iter().for_each(|voter| voter.hold());
    let copy = copy_of(world, original, is_edited, rng);
    until("a write that the copy lacks", async || {
        clients::write(world, leader).await
    })
    .await;
    copy.release();
    pause(pick(rng, &[0, 300, 3_000])).await;
    let everyone = [hosts(away), hosts(&informed), vec![COPY_HOST]].concat();
    match absence {
        Absence::Stalled => informed.iter().for_each(|voter| voter.signal(Signal::SIGSTOP)),
        Absence::CutOff => world.network.cut(&between(&hosts(&informed), &everyone)),
        Absence::Killed => informed.iter().for_each(|voter| voter.hold()),
    }
    away.iter().for_each(|voter| voter.release());
    for _ in 0..ATTEMPTS {
        pause(2_000).await;
        let written = clients::write(world, copy).await;
        assert!(written.is_err(), "P7 durable: a copy has forked the log");
    }
    world.network.heal();
    match absence {
        Absence::Killed => informed.iter().for_each(|voter| voter.release()),
        _ => informed.iter().for_each(|voter| voter.signal(Signal::SIGCONT)),
    }
    // The copy must not keep the others from electing a leader.
    let through = pick(rng, &informed);
    until("a write beside the copy", async || clients::write(world, through).await).await;
    copy.hold();
}

/// The copy listens on its own host, and advertises the original's addresses unless it `is_edited`.
fn copy_of(world: &World, original: &Daemon, is_edited: bool, rng: &mut StdRng) -> &'static Daemon {
    COPY_HOST.set(Setting::SyncUs, pick(rng, &SYNC_US));
    let copy = Daemon::new("controller", COPY_HOST.0, COPY_HOST, original.binary.get());
    // No other process runs meanwhile, so this is the disk at one instant.
    support::storage::copy(&original.data(), &copy.data());
    let host = original.host.get();
    let mut text = fs::read_to_string(format!("{}.toml", original.name)).unwrap();
    text = text.replace(original.data().to_str().unwrap(), copy.data().to_str().unwrap());
    text = text.replace(&format!("'{}:", host.ip()), &format!("'{}:", COPY_HOST.ip()));
    if is_edited {
        let without_port = |host| world.url(host, 0).trim_end_matches('0').to_owned();
        text = text.replace(&without_port(host), &without_port(COPY_HOST));
    }
    fs::write(format!("{}.toml", copy.name), text).unwrap();
    copy
}
