//! Routers that enroll at their first start, are installed again, or are cloned.

use std::fs;

use pilothouse_console::config_layers::{Layers, load};
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};

use super::Site;
use support::process::Process;

impl Site {
    pub(super) async fn share_token(&self) {
        let token = self.run("token create --role router --prefix edge- --uses 3").await;
        fs::write(self.at("token"), token.is(0, "").out).unwrap();
    }

    pub(super) fn router(&self, home: &str) -> Process {
        let line = format!("router run --token-file token --id edge-1 --label rack=7 --home {home}");
        Process::of(&mut self.command(&line), &self.at(&format!("{home}.log")))
    }
}

#[tokio::test]
async fn enrolment_writes_what_the_router_is_for() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    let enroll = "router enroll --token-file token --id edge-1 --data-dir edge/data --label rack=7 --zone north";
    site.run(&format!("{enroll} --forward api=nowhere"))
        .await
        .is(1, "--forward");
    site.run("token list").await.is(0, "0 of 3");
    let more = format!(
        "--forward api={} --set sessions=1 --set output.json_file=list.json",
        site.host(9)
    );
    site.run(&format!("{enroll} {more}")).await.is(0, "");
    // As a script for 0.5 does.
    let written = fs::read_to_string(site.at("edge/router.toml")).unwrap();
    fs::write(
        site.at("edge/router.toml"),
        format!("http = '{}'\n{written}", site.host(8)),
    )
    .unwrap();
    site.run("config show --config edge/router.toml")
        .await
        .is(0, &site.host(8));
    let _router = Process::of(
        &mut site.command("router run --config edge/router.toml"),
        &site.at("log"),
    );
    site.shows("status --config edge/router.toml", "api").await;
    site.shows("routers list -l rack==7,site!=south", "edge-1").await;
    site.run("routers ban -l rack=7,site=south --yes")
        .await
        .is(1, "none was banned");
    site.shows("config show --config edge/router.toml", "north").await;
    assert!(site.at("list.json").exists());
    site.run("routers ban -l rack=7,!site --yes")
        .await
        .is(0, "1 router banned");
}

#[tokio::test]
async fn forgotten_id_can_use_the_shared_token_again() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    let mut first = site.router("first");
    site.shows("routers list -l rack=7", "edge-1").await;
    first.kill().await;
    let again = "router enroll --token-file token --id edge-1 --data-dir second/data";
    site.run(again).await.is(1, "routers forget ID");
    site.run("routers forget edge-1 --yes").await.is(0, "");
    site.run(again).await.is(0, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn cloned_router_is_named_on_both_sides() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --data-dir first/data --id edge-1")
        .await
        .is(0, "");
    let enroll = "router enroll --if-needed --token-file token --data-dir first/data --id edge-2";
    site.run(enroll).await.is(1, "if this disk is a clone");

    let layers = Layers {
        file: Some(site.at("first/router.toml")),
        ..Layers::default()
    };
    let config = load::<RouterFile>(&layers).unwrap().written.validate().unwrap();
    let original = Agent::start(config, AgentParts::default()).await.unwrap();
    let mut status = original.status();
    status.wait_for(|status| status.registered).await.unwrap();
    let line = "router run --config first/router.toml --data-dir clone --http 127.0.0.1:0";
    let _clone = Process::of(&mut site.command(line), &site.at("clone.log"));
    site.shows("check --routers", "two hosts run as router edge-1").await;
    site.shows("events", "two hosts run as router edge-1").await;
    let conditions = original.events().active_conditions();
    assert!(
        conditions.iter().any(|one| one.event.code() == "router_twice"),
        "{conditions:?}"
    );
    original.stop().await;
}

#[tokio::test]
async fn enrolling_again_renews_the_named_router_and_makes_no_second_one() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --data-dir edge/data --tls-dir keys --config-out edge/router.toml").await.is(0, "");
    let _router = Process::of(&mut site.command("router run --home edge"), &site.at("edge.log"));
    site.shows("status --config edge/router.toml", "active").await;
    let token = site.run("token create --role router --id edge-1").await;
    fs::write(site.at("token"), token.out).unwrap();
    let key = fs::read(site.at("keys/key.pem")).unwrap();

    for flags in ["", " --again", " --data-dir edge/data", " --again --data-dir edge/data"] {
        site.run(&format!("router enroll --token-file token{flags}"))
            .await
            .is(1, "--home DIR or --config FILE");
    }
    let enrolled = site.run("router enroll --token-file token --again --home edge").await;
    let enrolled = enrolled.is(0, "the router runs");
    assert!(!enrolled.err.contains("next:"), "{}", enrolled.err);
    assert_ne!(fs::read(site.at("keys/key.pem")).unwrap(), key);
    for command in ["status", "health", "config show", "router list", "router reload"] {
        site.run(&format!("{command} --home edge")).await.is(0, "");
    }
    site.shows("check --home edge", "edge-1").await;
    site.run("status --home home-1").await.is(0, "leader");
    site.run("status --home keys").await.is(1, "keys/router.toml");
}

#[tokio::test]
async fn host_with_only_a_router_is_checked_and_bundled() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    let line = "router run --token-file token --id edge-1 --label rack=7";
    let mut router = Process::of(&mut site.command(line), &site.at("router.log"));
    site.shows("routers list -l rack=7", "edge-1").await;
    site.run("check").await.is(0, "quorum");
    site.run("routers list --after z").await.is(0, "follows that id");
    site.run("routers list --prefix z").await.is(0, "no such router");

    let operator = site.at("config");
    let away = site.at("away");
    fs::rename(&operator, &away).unwrap();
    site.shows("check", "it runs, and reports no problem").await;
    site.run("check").await.is(0, "the cluster is not checked");
    site.run("check --wait --timeout 1s").await.is(1, "only a router");
    site.run("check --routers").await.is(1, "only a router");
    site.run("debug bundle running.tar").await.is(0, "running.tar");
    let bundle = fs::read_to_string(site.at("running.tar")).unwrap();
    for content in [
        "is configured consistently",
        "\"registered\": true",
        "router/list.json",
        "# TYPE pilothouse_",
    ] {
        assert!(bundle.contains(content), "{content}: {bundle}");
    }
    assert!(!bundle.contains("PRIVATE KEY"));

    fs::rename(&away, &operator).unwrap();
    site.run("routers ban edge-1").await.is(0, "is banned");
    fs::rename(&operator, &away).unwrap();
    site.shows("status", "registered  no,").await;
    site.shows("check", "has no session").await.is(1, "banned");
    let named = "--home state/pilothouse/router";
    let without_session = site.run(&format!("check {named}")).await;
    without_session.is(
        1,
        "`pilothouse status --config state/pilothouse/router/router.toml` shows more",
    );
    site.run(&format!("check --routers {named}"))
        .await
        .is(2, "leave out --routers");

    router.kill().await;
    site.run("check").await.is(1, "does not respond");
    site.run(&format!("check {named}")).await.is(1, "add --pre");
    site.run(&format!("check --wait --timeout 1s {named}"))
        .await
        .is(1, "does not respond");
    site.run(&format!("check --pre {named}")).await.is(0, "edge-1");
    site.run("debug bundle stopped.tar")
        .await
        .is(0, "missing: router/status.json");
}
