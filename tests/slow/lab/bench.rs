//! `pilothouse bench` against a real controller, with and without TLS.

use serde_json::json;

use support::fleet::{self, Fleet, Ports, Unit, founder};
use support::pki::Pki;
use support::{SOON, eventually, expect};

#[tokio::test]
async fn bench_registers_routers_and_deletes_them() {
    let fleet = Fleet::found(1).await;
    let answer = fleet
        .cli(&["bench", "register", "--clients", "2", "--for", "3s", "-o", "json"])
        .await;
    let report = answer.json();
    assert_eq!(
        (&report["operation"], &report["failures"]),
        (&json!("register"), &json!({})),
        "{answer:?}"
    );
    assert!(report["ops_per_second"].as_f64() > Some(0.0), "{answer:?}");
    assert_eq!(fleet.status().await["routers"], 0, "{answer:?}");
}

#[tokio::test]
async fn bench_opens_sessions_and_reads_with_certificates_of_its_own() {
    let (folder, pki, ports) = (tempfile::tempdir().unwrap(), Pki::new(), Ports::free());
    let tls = format!("dir = {:?}", pki.directory("controller/1"));
    let config = founder(
        folder.path(),
        1,
        &[format!("https://127.0.0.1:{}", ports.peer)],
        ports,
        &tls,
    );
    let _controller = Unit::start("controller", folder.path(), "controller-1", &config);
    let (admin, authority) = (pki.directory("admin/alice"), pki.authority());
    let endpoint = format!("https://127.0.0.1:{}", ports.admin);
    let reach = ["--endpoint", &endpoint, "--tls-dir", admin.to_str().unwrap()];
    eventually("the controller leads", SOON, || async {
        let status = fleet::run(&[&["cluster", "status"][..], &reach].concat(), &[]).await;
        expect(status.code == 0, || status.err)
    })
    .await;
    let storm = [
        "bench",
        "storm",
        "--clients",
        "50",
        "--for",
        "1m",
        "-o",
        "json",
        "--authority",
    ];
    let answer = fleet::run(&[&storm[..], &[authority.to_str().unwrap()], &reach].concat(), &[]).await;
    assert_eq!(answer.json()["operations"], 100, "{answer:?}");

    let read = [
        "bench",
        "read",
        "--clients",
        "2",
        "--for",
        "3s",
        "-o",
        "json",
        "--authority",
    ];
    let answer = fleet::run(&[&read[..], &[authority.to_str().unwrap()], &reach].concat(), &[]).await;
    // More reads than clients: they repeat.
    assert!(answer.json()["operations"].as_u64() > Some(2), "{answer:?}");
    assert_eq!(answer.json()["failures"], json!({}), "{answer:?}");
}

#[tokio::test]
async fn bench_changes_the_list_with_a_learner_and_removes_it() {
    let mut fleet = Fleet::found(1).await;
    // Routers that are registered but offline must not hold the removal up.
    let register = ["bench", "register", "--clients", "1", "--for", "1s", "--keep"];
    fleet.cli(&register).await.is(0, "");
    let peer = fleet.newcomer().await;
    let fanout = ["bench", "fanout", "--clients", "5", "--for", "1m", "-o", "json"];
    let unconfirmed = [&fanout[..], &["--learner", &peer]].concat();
    fleet.cli_at(0, &unconfirmed).await.is(2, "--allow-membership-changes");

    let confirmed = [&unconfirmed[..], &["--allow-membership-changes"]].concat();
    let answer = fleet.cli_at(0, &confirmed).await;
    assert_eq!(answer.json()["operations"], 2 * 5, "{answer:?}");
    let status = fleet.status_of(0).await;
    assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");
}

#[tokio::test]
async fn bench_leaves_no_learner_when_it_ends_early() {
    let mut fleet = Fleet::found(1).await;
    let peer = fleet.newcomer().await;
    let fanout = [
        "bench",
        "fanout",
        "--for",
        "2s",
        "--allow-membership-changes",
        "--learner",
        &peer,
    ];
    fleet.cli_at(0, &fanout).await.is(1, "give more time");
    let status = fleet.status_of(0).await;
    assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");
}

#[tokio::test]
async fn bench_takes_no_member_as_its_learner() {
    let fleet = Fleet::found(1).await;
    let member = format!("http://127.0.0.1:{}", fleet.controllers[0].0.peer);
    let fanout = [
        "bench",
        "fanout",
        "--for",
        "1m",
        "--allow-membership-changes",
        "--learner",
        &member,
    ];
    fleet.cli(&fanout).await.is(1, "already a member");
}
