//! `pki rotate`, the built binary, against running controllers and routers.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pilothouse_tls::authority::describe;
use tempfile::TempDir;

use super::grace::connected;
use support::controllers::cluster::{Cluster, eventually};
use support::fleet::run;

const DAY: Duration = Duration::from_hours(24);

fn read(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_what_is_due_and_nothing_else() {
    let mut cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let rotate = format!("pki rotate --dir {}", pki.authority().display());
    let roles = ["controller/1", "controller/2", "controller/3", "admin/alice"];
    let directories = roles.map(|role| pki.directory(role));
    let all = |name| directories.each_ref().map(|directory| read(directory, name));
    cluster.run(0, &rotate).await.is(0, "nothing is due");

    for at in [1, 2, 3] {
        pki.age(&directories[at], roles[at], 8 * DAY, 10 * DAY);
    }
    cluster.restart_with(1, |_| {}).await;
    cluster
        .restart_with(2, |config| config.certificates.is_read_only = true)
        .await;
    let (keys, before) = (all("key.pem"), all("certificate.pem"));
    let changed = || [0, 1, 2, 3].map(|at| all("certificate.pem")[at] != before[at]);
    cluster
        .run(0, "cluster status")
        .await
        .is(0, "warning: your certificate");
    let other = support::pki::Pki::new();
    let foreign = format!("pki rotate --dir {} --issuer routers", other.authority().display());
    cluster
        .run(0, &foreign)
        .await
        .is(1, "has signed none of the controllers");
    let dry = cluster.run(0, &format!("{rotate} --dry-run")).await;
    dry.is(0, "renewing controller 2");
    assert_eq!(changed(), [false; 4]);

    cluster.run(0, &rotate).await.is(1, "certificates.read_only is set");
    assert_eq!(changed(), [false, true, false, true]);
    cluster
        .restart_with(2, |config| config.certificates.is_read_only = false)
        .await;
    cluster.run(0, &rotate).await.is(0, "renewing controller 3");
    cluster.run(2, &rotate).await.is(0, "nothing is due");
    assert_eq!((all("key.pem"), changed()), (keys, [false, true, true, true]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaces_every_issuer_and_cuts_no_router_off_unasked() {
    let (cluster, data) = (Cluster::secure(2).await, TempDir::new().unwrap());
    let pki = cluster.pki.as_ref().unwrap();
    let authority = pki.authority();
    let rotate = async |rest: &str| {
        let command = format!("pki rotate --dir {} --issuer {rest}", authority.display());
        cluster.run(0, &command).await
    };
    let start = |id, renews| connected(&cluster, &data, id, renews);
    let (present, away, manual) = tokio::join!(start("present", true), start("away", true), start("manual", false));
    away.stop().await;
    let names = ["ca-controllers.pem", "ca-routers.pem", "ca-admins.pem"];
    let before = names.map(|name| read(&authority, name));
    rotate("controllers --stolen")
        .await
        .is(0, "controller 2 --dns localhost --ip 127.0.0.1");
    rotate("routers --dry-run")
        .await
        .is(1, "may still need the old issuer: manual\n");
    assert_eq!(names.map(|name| read(&authority, name)), before);

    rotate("controllers")
        .await
        .is(0, "copy ca-controllers.pem to them: manual\n");
    manual.stop().await;
    let manual = start("manual", false).await;
    rotate("routers").await.is(1, "may still need the old issuer: manual\n");
    rotate("admins")
        .await
        .is(1, "the issuer of routers is still being replaced");
    manual.stop().await;
    start("manual", false).await.stop().await;
    rotate("routers --accept-risk strand-routers").await.is(0, "done");
    let bob = data.path().join("bob").display().to_string();
    let issue = [
        "pki",
        "issue",
        "--dir",
        authority.to_str().unwrap(),
        "viewer",
        "bob",
        "--out",
        &bob,
    ];
    run(&issue, &[]).await.is(0, "");
    rotate("admins").await.is(1, "these still need it: viewer");
    rotate("admins --accept-risk lock-out-admins").await.is(0, "done");
    let at = cluster.at(cluster.controllers[0].admin).to_string();
    for endpoints in [at.clone(), format!("{at},{at}")] {
        let status = ["cluster", "status", "--tls-dir", &bob, "--endpoint", &endpoints];
        run(&status, &[]).await.is(1, "rejects your certificate");
    }
    cluster.shows(0, "routers show manual", "no longer trusted").await;

    let anchors = |directory: &Path, name| describe(&read(directory, name)).unwrap();
    for (name, old) in names.into_iter().zip(before) {
        let (new, old) = (anchors(&authority, name), describe(&old).unwrap());
        assert!(new.len() == 1 && new != old, "{name}");
        assert_eq!(anchors(&pki.directory("controller/2"), name), new);
    }
    present.stop().await;
    for id in ["present", "away"] {
        let (agent, directory) = (start(id, true).await, pki.directory(&format!("router/{id}")));
        eventually("the router has only the new anchor", async || {
            (anchors(&directory, names[0]) == anchors(&authority, names[0])).then_some(())
        })
        .await;
        agent.stop().await;
    }
}
