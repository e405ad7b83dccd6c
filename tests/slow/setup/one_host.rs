//! A host with a controller and a router, or with two routers.

use std::fs;

use super::{Site, steady};
use support::fleet::Answer;
use support::process::Process;

const FIRST_ROUTER: &str = "router run --token-file token --id edge-1";

impl Site {
    fn start(&self, line: &str, log: &str) -> Process {
        Process::of(&mut self.command(line), &self.at(log))
    }
}

/// The text between the last two backticks of the hint.
fn suggested_flags(refusal: &Answer) -> &str {
    assert_eq!(refusal.code, 1, "{refusal:?}");
    assert!(refusal.err.contains("the id edge-1 is taken"), "{refusal:?}");
    assert!(!refusal.err.contains("delete"), "{refusal:?}");
    refusal.err.rsplit('`').nth(1).unwrap()
}

#[tokio::test]
async fn status_shows_both_daemons_and_exits_for_the_controller() {
    let site = Site::prepared(1).await;
    let mut command = site.command("controller run --invitation 1");
    let mut controller = Process::of(command.envs(steady()), &site.at("controller.log"));
    site.has_voters(&[1]).await;
    assert!(!site.run("status").await.err.contains("also has"));
    site.share_token().await;
    let mut router = site.start(FIRST_ROUTER, "router.log");
    site.shows("status", "edge-1, version").await.is(0, "(id 1), version");

    router.kill().await;
    let table = site.run("status").await.is(0, "(id 1), version");
    assert!(table.out.contains("does not respond"), "{table:?}");
    let json = site.run("status -o json").await.is(0, "also has a router");
    assert_eq!(json.json()["id"], 1);
    let health = site.run("health").await.is(0, "also has a router");
    let suggested = health.err.split('`').nth(1).unwrap();
    let line = suggested.strip_prefix("pilothouse ").unwrap();
    site.run(line).await.is(1, "does not respond");

    // The directory of a controller that no longer runs must not hide a router that works.
    let _router = site.start(FIRST_ROUTER, "router.log");
    controller.kill().await;
    let table = site.shows("status --timeout 2", "edge-1, version").await;
    assert!(table.out.starts_with("controller  unknown state"), "{table:?}");
    table.is(1, "no controller responded");
}

#[tokio::test]
async fn first_hint_for_a_second_router_starts_it() {
    let (site, _founder) = Site::running().await;
    let token = site.run("token create --prefix edge- --uses 9").await;
    fs::write(site.at("token"), token.is(0, "").out).unwrap();
    let _first = site.start(FIRST_ROUTER, "first.log");
    site.shows("routers list", "newest").await;

    for (flags, id) in [
        ("--id edge-1", "edge-1-2"),
        ("--id edge-2", "edge-2"),
        ("--id two", "edge-two"),
        ("--id edge-1 --home other", "edge-1-2"),
    ] {
        let refusal = site.run(&format!("router run --token-file token {flags}")).await;
        let line = format!("router run --token-file token {}", suggested_flags(&refusal));
        let mut second = site.start(&line, "second.log");
        let home = line.split(' ').nth(5).unwrap();
        let status = site.shows(&format!("status --home {home}"), "registered  yes").await;
        status.is(0, &format!("{id}, version"));
        second.kill().await;
        fs::remove_dir_all(site.at(home)).unwrap();
        site.run(&format!("routers forget {id} --yes")).await.is(0, "");
    }
    fs::create_dir(site.at("state/pilothouse/router-2")).unwrap();
    let third = site.run(FIRST_ROUTER).await;
    assert!(suggested_flags(&third).ends_with("router-3 --id edge-1-3"), "{third:?}");
    let enrolling = site.run("router enroll --token-file token --id edge-9").await;
    let line = format!("router enroll --token-file token {}", suggested_flags(&enrolling));
    site.run(&line).await.is(0, "router-3/data");
    let unprefixed = site.run("router run --token-file token --home third --id three").await;
    unprefixed.is(1, "--id edge-three");
}

#[tokio::test]
async fn second_router_is_told_that_a_single_token_is_spent() {
    let (site, _founder) = Site::running().await;
    site.run("token create --id edge-1 --out token").await.is(0, "");
    let _first = site.start(FIRST_ROUTER, "first.log");
    site.shows("routers list", "newest").await;

    let refusal = site.run(FIRST_ROUTER).await;
    let (_, hint) = refusal.err.split_once("hint:").unwrap();
    let create = hint.split('`').nth(1).unwrap();
    site.run(create.strip_prefix("pilothouse ").unwrap()).await.is(0, "");
    let _second = site.start(&format!("router run {}", suggested_flags(&refusal)), "second.log");
    site.shows("routers list", "edge-1-2").await;
}
