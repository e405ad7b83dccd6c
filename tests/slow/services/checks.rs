//! Checks, their verdicts at a forwarder, and what an operator sees of them.

use std::fs;
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use super::forwarder::forward;
use super::{cli, on_router, published, quiet_raft, reconfigure, router_shows, serving};
use support::application::{answering, application, connect, connected_to, echoes, is_reset, until_answering};
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::process::binary;
use support::{SOON, eventually, expect, http};

/// A check that fails for the applications that the test has marked as faulty.
pub(super) struct Faults(TempDir);

impl Faults {
    pub(super) fn of(faulty: &[u8]) -> Self {
        let faults = Self(TempDir::new().unwrap());
        faults.set(faulty);
        faults
    }

    pub(super) fn set(&self, faulty: &[u8]) {
        for number in 1..=9 {
            let file = self.0.path().join(format!("127.0.0.{number}"));
            let _ = match faulty.contains(&number) {
                true => fs::write(file, "out of order"),
                false => fs::remove_file(file),
            };
        }
    }

    /// `keys` are further ones of the check.
    pub(super) fn table(&self, keys: &str) -> String {
        let command = format!("! cat {}/$SERVICE_HOST", self.0.path().display());
        format!("[checks]\napi = {{ command = '{command}', timeout_s = 20{keys} }}\n")
    }

    /// Three controllers, of which number N has the service `api` at 127.0.0.N.
    pub(super) async fn cluster(&self, port: u16, keys: &str) -> Fleet {
        let tables = format!(
            "{}{}[services]\napi = ['127.0.0.{{n}}:{port}']\n",
            quiet_raft(),
            self.table(keys)
        );
        let fleet = Fleet::found_by(Path::new(binary()), &tables, 3).await;
        published(&fleet, 3).await;
        fleet
    }
}

/// Waits until the addresses of `api` have these values in a field.
pub(super) async fn shows(fleet: &Fleet, field: &str, wanted: Value) {
    eventually(field, SOON, || async {
        let shown = cli(fleet, "cluster services -o json").await;
        let all: Value = serde_json::from_str(&shown.out).unwrap_or_default();
        let rows = all["services"]["api"].as_array().into_iter().flatten();
        let seen: Value = rows.map(|row| row[field].clone()).collect();
        expect(seen == wanted, || format!("{shown:?}"))
    })
    .await;
}

/// Waits until `check` has exactly one finding with these words.
pub(super) async fn finds(fleet: &Fleet, words: &str) {
    eventually(words, SOON, || async {
        let found = cli(fleet, "check").await;
        expect(found.out.matches(words).count() == 1, || format!("{found:?}"))
    })
    .await;
}

/// Waits until a command prints these words. Events and the routers' reports come later than the findings of `check`.
async fn prints(fleet: &Fleet, command: &str, words: &str) {
    eventually(words, SOON, || async {
        let printed = cli(fleet, command).await;
        expect(printed.code == 0 && printed.out.contains(words), || {
            format!("{printed:?}")
        })
    })
    .await;
}

/// Waits until the first router has `count` verdicts of a kind.
pub(super) async fn router_has(fleet: &Fleet, count: usize, verdict: &str) {
    let field = format!("\"verdict\":\"{verdict}\"");
    router_shows(fleet, "controllers", |all| {
        all.to_string().matches(&field).count() == count
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_address_is_avoided_and_shown_until_all_fail() {
    let (at, faults) = (free_port(), Faults::of(&[]));
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let mut fleet = faults.cluster(at, ", on_failure = 'reset'").await;
    let port = forward(&mut fleet, "", "").await;
    router_has(&fleet, 3, "passing").await;
    let (mut first, mut second) = (connected_to(1, port).await, connected_to(2, port).await);
    shows(&fleet, "connections", [1, 1, 0].into()).await;

    faults.set(&[2]);
    assert!(is_reset(&mut second).await && echoes(&mut first).await);
    assert_eq!(answering(port).await, [1, 3]);
    shows(&fleet, "state", ["working", "failing", "working"].into()).await;
    cli(&fleet, "cluster services").await.is(0, "out of order");
    finds(&fleet, "out of order").await;
    prints(&fleet, "events -o json", "out of order").await;
    prints(&fleet, "routers show edge", "failing").await;
    assert!(on_router(&fleet, "status").await.out.contains("failing"));

    faults.set(&[1, 2, 3]);
    router_has(&fleet, 3, "failing").await;
    until_answering(port, &[1, 2, 3]).await;
    finds(&fleet, "api has no working server").await;
    prints(&fleet, "events -o json", "api has no working server").await;
    let leader = fleet.controllers[fleet.leader().await].0.http;
    let (_, metrics) = http::get(leader, "/metrics").await.unwrap();
    assert!(
        metrics.contains("pilothouse_service_down{service=\"api\"} 1"),
        "{metrics}"
    );
    assert_eq!(http::get(fleet.routers[0].0, "/readyz").await.unwrap().0, 200);

    faults.set(&[1, 2]);
    until_answering(port, &[3]).await;
    for (_, controller) in &mut fleet.controllers {
        controller.kill().await;
    }
    until_answering(port, &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_follows_the_primary_and_remembers_it() {
    let (at, faults) = (free_port(), Faults::of(&[1, 3]));
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let mut fleet = faults.cluster(at, ", primary = true").await;
    let port = forward(&mut fleet, "", "").await;
    router_has(&fleet, 1, "passing").await;
    assert_eq!(answering(port).await, [2]);
    shows(&fleet, "state", ["standby", "working", "standby"].into()).await;
    cli(&fleet, "cluster drain 2 --yes")
        .await
        .is(1, "is its primary: switch over first");

    let mut writer = connected_to(2, port).await;
    faults.set(&[3]);
    finds(&fleet, &format!("127.0.0.1:{at}, 127.0.0.2:{at}")).await;
    assert_eq!(answering(port).await, [2], "a second primary does not move the writes");
    // Within two intervals of a promotion, the failure of the primary would be a switchover.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    faults.set(&[1, 2, 3]);
    router_has(&fleet, 3, "failing").await;
    assert!(echoes(&mut writer).await, "nothing is closed without a successor");
    faults.set(&[1, 2]);
    assert!(is_reset(&mut writer).await);
    assert_eq!(answering(port).await, [3]);
    fleet.routers[0].1.says("not_primary").await;
    cli(&fleet, "events")
        .await
        .is(0, &format!("new primary: 127.0.0.3:{at}"));

    eventually("the saved primary", SOON, || async {
        let saved = fs::read(fleet.data("edge").join("primaries")).unwrap_or_default();
        expect(String::from_utf8_lossy(&saved).contains("127.0.0.3"), String::new)
    })
    .await;
    for (_, controller) in &mut fleet.controllers {
        controller.kill().await;
    }
    fleet.routers[0].1.kill().await;
    fleet.routers[0].1.run();
    router_shows(&fleet, "status", |_| true).await;
    assert_eq!(answering(port).await, [3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_accepts_no_connections_is_no_standby() {
    let (at, faults) = (free_port(), Faults::of(&[1, 3]));
    let _applications = [1, 2].map(|number| application(number, at));
    let fleet = faults.cluster(at, ", primary = true").await;
    shows(&fleet, "state", ["standby", "working", "failing"].into()).await;
    finds(&fleet, "it accepts no connections").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_without_a_check_is_down_when_no_router_connects() {
    let at = free_port();
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", "").await;
    assert!(connect(port).await.is_err());
    finds(&fleet, "api has no working server").await;
    cli(&fleet, "check --wait --timeout 20").await.is(0, "service_down");
    shows(&fleet, "routers_down", [1].into()).await;
    let _application = application(1, at);
    shows(&fleet, "state", ["working"].into()).await;
}

#[tokio::test]
async fn a_hanging_check_delays_no_other_and_leaves_no_process() {
    let folder = TempDir::new().unwrap();
    let started = folder.path().join("started");
    let hang = format!("sleep 600 & echo $! >> {}; wait", started.display());
    let check = format!("[checks]\napi.command = 'test $SERVICE_PORT = 2 || {{ {hang}; }}'");
    let tables = format!("{check}\n[services]\napi = ['127.0.0.1:1', '127.0.0.1:2']\n");
    let mut fleet = Fleet::found_by(Path::new(binary()), &tables, 1).await;
    shows(&fleet, "verdict", ["failing", "passing"].into()).await;

    fleet.controllers[0]
        .1
        .process()
        .signal(nix::sys::signal::Signal::SIGTERM);
    fleet.controllers[0].1.ended().await;
    for id in fs::read_to_string(started).unwrap().lines() {
        eventually("the end of the check's child", SOON, || async {
            let command = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
            expect(!command.starts_with(b"sleep"), || id.to_owned())
        })
        .await;
    }
}

#[tokio::test]
async fn an_http_check_reports_its_status_and_differing_checks_are_found() {
    let check = "[checks]\napi.url = 'http://{address}/livez'\n";
    let mut fleet = Fleet::found_by(Path::new(binary()), &format!("{}{check}", quiet_raft()), 3).await;
    let (at, config) = (fleet.controllers[1].0.http, fleet.controllers[0].1.config.clone());
    reconfigure(&mut fleet, 0, |old| {
        format!("{old}[services]\napi = ['127.0.0.1:{at}']\n")
    })
    .await;
    shows(&fleet, "verdict", ["passing"].into()).await;

    reconfigure(&mut fleet, 0, |old| old.replace("/livez", "/absent?token=hunter2")).await;
    finds(&fleet, "have different health checks").await;
    let checked = run(&["controller", "check", "--config", config.to_str().unwrap()], &[]).await;
    assert!(
        checked.out.contains("fails: status 404") && !checked.out.contains("hunter2"),
        "{checked:?}"
    );
}
