//! `pilothouse bench` against a real controller, with and without TLS.

use serde_json::json;

use crate::support::fleet::{self, Fleet, Ports, Unit, founder};
use crate::support::pki::Pki;
use crate::support::{SOON, eventually, expect};

#[tokio::test]
async fn bench_registers_routers_and_deletes_them() {
    let fleet = Fleet::found(1).await;
    let answer = fleet
        .cli(&["bench", "register", "--clients", "4", "--for", "1s", "-o", "json"])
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
        "1s",
        "-o",
        "json",
        "--authority",
    ];
    let answer = fleet::run(&[&read[..], &[authority.to_str().unwrap()], &reach].concat(), &[]).await;
    assert!(answer.json()["operations"].as_u64() > Some(10), "{answer:?}");
    assert_eq!(answer.json()["failures"], json!({}), "{answer:?}");
}
