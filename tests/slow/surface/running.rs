//! The surface of a running cluster: exit codes, JSON keys, routes and metrics.

use serde_json::Value;

use super::{Surface, shape};
use support::controllers::cluster::Cluster;
use support::fleet::{self, Answer, Fleet};
use support::http;

/// An operator's day, in this order. `DIR` is a folder, `ROUTER` a router's configuration, and `PEER` a blank
/// controller. `*` marks a command whose exit code depends on the speed of the machine.
const PLAIN: &str = "
    status
    members
    * check
    cluster status
    cluster members
    cluster upgrade status
    cluster upgrade plan
    cluster upgrade finalize
    cluster time reset
    routers list
    routers show edge-1
    routers show edge-9
    routers convergence
    routers trust-reset edge-1
    router list --config ROUTER
    config show --config ROUTER
    snapshot save DIR/snapshot
    snapshot inspect DIR/snapshot
    snapshot inspect DIR/missing
    debug log-level info
    debug bundle DIR/bundle
    * cluster rebalance
    * bench read --clients 1 --for 1s
    cluster add --peer PEER --dry-run
    cluster add --peer PEER --wait
    cluster promote 4 --wait
    cluster promote 9
    cluster promote zero
    cluster transfer --to 4
    cluster drain 2 --dry-run --accept-risk strand-routers
    cluster undrain 2
    cluster demote 3 --yes
    cluster remove 3 --yes --accept-risk strand-routers
    routers ban edge-2
    routers unban edge-2
    routers forget edge-1
    admins ban bob
    admins unban bob
    token create --role router --id edge-3
    events";

pub(super) fn add_answer(surface: &mut Surface, line: &str, answer: &Answer) {
    let subject = line.trim_start_matches("* ");
    if subject == line {
        surface.add(subject, [format!("exit={}", answer.code)]);
    }
    let json = serde_json::from_str::<Value>(&answer.out);
    surface.add(subject, json.iter().flat_map(|json| shape("", json)));
}

/// Adds the status and the JSON keys of each route, and the metrics with their types and labels.
pub(super) async fn add_routes(surface: &mut Surface, daemon: &str, port: u16, paths: &str) {
    for path in paths.split_whitespace() {
        let (subject, (status, body)) = (format!("{daemon} GET {path}"), http::get(port, path).await.unwrap());
        surface.add(&subject, [format!("status={status}")]);
        let json = serde_json::from_str::<Value>(&body);
        surface.add(&subject, json.iter().flat_map(|json| shape("", json)));
    }
    let (_, metrics) = http::get(port, "/metrics").await.unwrap();
    let subject = format!("{daemon} metrics");
    for line in metrics.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let name = declared.split(' ').next().unwrap();
            assert!(super::reference::names_metric(name), "the reference lacks {name}");
            surface.add(&subject, [declared.replace(' ', "=")]);
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            surface.add(&subject, labels.map(|label| format!("{name}{{{label}}}")));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_codes_json_keys_routes_and_metrics_stay() {
    let (mut fleet, mut surface) = (Fleet::found(3).await, Surface::default());
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let api = "/livez /readyz /api/v1/status /api/v1/controllers /api/v1/conditions";
    add_routes(&mut surface, "router", fleet.routers[0].0, api).await;
    let api = "/ /livez /readyz /api/v1/session /api/v1/cluster /api/v1/fleet /api/v1/routers /api/v1/events \
               /api/v1/actions";
    let leader = fleet.leader().await;
    add_routes(&mut surface, "controller", fleet.controllers[leader].0.http, api).await;

    let (peer, folder) = (fleet.newcomer().await, tempfile::tempdir().unwrap());
    for line in PLAIN.trim().lines().map(str::trim) {
        let filled = |word: &str| {
            word.replace("DIR", folder.path().to_str().unwrap())
                .replace("ROUTER", fleet.routers[0].1.config.to_str().unwrap())
                .replace("PEER", &peer)
        };
        let words: Vec<_> = line.trim_start_matches("* ").split(' ').map(filled).collect();
        let words: Vec<_> = words.iter().map(String::as_str).chain(["-o", "json"]).collect();
        add_answer(&mut surface, line, &fleet.cli(&words).await);
    }
    surface.keeps("running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_about_tokens_and_certificates_stay() {
    let (cluster, mut surface) = (Cluster::secure(1).await, Surface::default());
    let mut run = async |subject: &str, more: &str| {
        let answer = cluster.run(0, &format!("{subject} {more}-o json")).await;
        add_answer(&mut surface, subject, &answer);
        answer.json()
    };
    let single = run("token create --role router --id edge-1", "").await;
    let shared = run("token create --role router --prefix edge- --uses 2", "").await;
    run("token list", "").await;
    run("token revoke", &format!("{} ", shared["token_id"].as_str().unwrap())).await;
    let (folder, token) = (tempfile::tempdir().unwrap(), single["token"].as_str().unwrap());
    let at = folder.path().display();
    let enroll = format!("router enroll --token {token} --data-dir {at}/data --tls-dir {at}/tls -o json");
    let enrolled = fleet::run(&Vec::from_iter(enroll.split(' ')), &[]).await;
    add_answer(&mut surface, "router enroll", &enrolled);
    let admin = cluster.pki.as_ref().unwrap().directory("admin/alice");
    let shown = support::cli::pilothouse(&["pki", "show", admin.to_str().unwrap(), "-o", "json"]);
    add_answer(&mut surface, "pki show DIR", &shown);
    surface.keeps("secure");
}
