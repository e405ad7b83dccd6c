//! Compares the judgement and the guard with what clients would really get, in each true state of a small fleet.

mod evidence;
mod over_time;
mod truth;

use std::sync::LazyLock;

use self::evidence::{ADDRESSES, ROUTERS};
use self::truth::{Check, Router, Server, World};
use super::Overview;
use pilothouse_balancer_rules::guard::risk;
use pilothouse_balancer_rules::judgement::Drain;
use pilothouse_proto::admin::ServiceStatus;

static WORLDS: LazyLock<Vec<(Overview, World)>> = LazyLock::new(|| {
    World::all()
        .into_iter()
        .map(|world| (world.overview(), world))
        .collect()
});

fn wrong_alarm(world: &World, shown: &ServiceStatus) -> Option<&'static str> {
    let is_down = shown.state == "down";
    let reached = world.reached(Router::Busy);
    // Without probes, a router that is cut off cannot be told from an outage if no other router has ever had a client.
    let has_one_witness = world.blocks_probes && world.routers == [Router::Reaching(0), Router::Unused];
    if is_down && reached.contains(&Server::Healthy) && !has_one_witness {
        return Some("a service with a healthy server is not down");
    }
    if !is_down && !world.blocks_probes && reached.iter().all(|server| *server == Server::Unready) {
        return Some("a service whose servers refuse or reject all clients is down");
    }
    for (router, id) in world.routers.into_iter().zip(ROUTERS) {
        let is_named = shown.summary.contains(id);
        if router.has_clients() && !world.serves_some(router) && !is_down && !is_named {
            return Some("a router whose clients fail is named, unless the service is down");
        }
        if is_named && (!router.has_clients() || world.reached(router).contains(&Server::Healthy)) {
            return Some("no other router is named");
        }
    }
    None
}

fn wrong_words(world: &World, shown: &ServiceStatus) -> Option<&'static str> {
    let says_works = shown.summary.contains("works");
    // A router without clients still vouches for a frozen server.
    let sees_freeze = world.routers.contains(&Router::Busy) && !world.routers.contains(&Router::Idle);
    if says_works && (!world.is_checked() || sees_freeze && !world.serves_some(Router::Busy)) {
        return Some("only a checked service that answers is said to work");
    }
    if shown.summary.contains("primary is a:1") && shown.summary.contains("a:1 does not work") {
        return Some("no server both works and does not");
    }
    if shown.summary.contains("still connect") && !world.servers.contains(&Server::CheckClosed) {
        return Some("routers do not still connect to a dead server");
    }
    if shown.state != "down" && shown.summary.contains("drained") == world.drained.is_empty() {
        return Some("the summary counts the drained servers");
    }
    let mut frozen = world
        .tried(Router::Busy)
        .into_iter()
        .filter(|at| world.servers[*at] == Server::Frozen);
    (sees_freeze && frozen.any(|at| shown.addresses[at].state != "mute")).then_some("a frozen server is shown as mute")
}

#[test]
fn the_judgement_says_what_clients_really_get() {
    for (overview, world) in WORLDS.iter() {
        let shown = overview.services[0].to_wire(0);
        let rule = wrong_alarm(world, &shown).or(wrong_words(world, &shown));
        assert_eq!(rule, None, "{world:?}: {}", shown.summary);
    }
    assert_eq!(WORLDS.len(), 2_562);
}

#[test]
fn the_guard_protects_the_clients_of_each_router() {
    let mut outcomes = [0; 2];
    for (overview, world) in WORLDS.iter() {
        let before = world.situation(overview);
        for (at, taken) in ADDRESSES.iter().enumerate() {
            let next = world.without(at);
            let mut busy = world.routers.into_iter().filter(|router| router.has_clients());
            let is_harmful = busy.any(|router| world.serves_all(router) && !next.serves_some(router));
            let is_harmless = !world.blocks_probes
                && world
                    .routers
                    .into_iter()
                    .all(|router| next.reached(router).contains(&Server::Healthy));
            let mut dropped = before.clone();
            dropped.servers.remove(at);
            let [host, server] =
                [Drain::Host, Drain::Address].map(|drain| before.draining(drain, |address| address == taken));
            for after in [host, server, dropped] {
                let risk = risk(&before, &after, false);
                assert!(
                    !(if risk.is_some() { is_harmless } else { is_harmful }),
                    "taking {at} of {world:?}: {risk:?}"
                );
                outcomes[usize::from(risk.is_some())] += 1;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 1_000), "{outcomes:?}");
}

fn watched(check: Check, first: Server) -> World {
    World {
        servers: vec![first, Server::Healthy, Server::Healthy],
        drained: Vec::new(),
        check,
        routers: [Router::Busy; 2],
        blocks_probes: false,
    }
}

#[test]
fn the_guard_waits_for_the_verdict_on_a_recovered_server() {
    let outdated = watched(Check::Readiness, Server::Unready).overview();
    let now = watched(Check::Readiness, Server::Healthy);
    for (overview, is_refused) in [(outdated, true), (now.overview(), false)] {
        let before = now.situation(&overview);
        let after = before.draining(Drain::Address, |address| *address != ADDRESSES[0]);
        assert_eq!(risk(&before, &after, false).is_some(), is_refused);
    }
}
