//! The surface of services, health checks and outputs. An empty configuration has none of their keys.

use std::path::Path;

use pilothouse_controller::config::ControllerFile;
use pilothouse_router::config::RouterFile;
use serde_json::{Value, json};

use super::running::{add_answer, add_routes};
use super::{Surface, shape};
use crate::services::forwarder::forward;
use crate::services::{cli, on_router, router_shows};
use support::application::{application, connect, echoes};
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::process::{Successor, binary};
use support::{SOON, eventually, expect};

#[test]
fn keys_of_checks_services_and_outputs_stay() {
    let controller = json!({
        "services": { "api": ["127.0.0.1:9"] },
        "checks": { "api": {
            "url": "https://{address}", "command": "true", "ca": "ca.pem", "cert": "cert.pem", "key": "key.pem",
            "insecure": true, "primary": true, "interval_s": 2, "timeout_s": 3,
            "liveness_url": "https://{address}/livez", "server_name": "api.example", "on_failure": "reset",
        } },
    });
    let router = json!({ "output": {
        "json_file": "list.json",
        "on_change": "true",
        "forward": [{ "service": "api", "listen": "6443", "grace_s": 1, "connections_max": 2, "lost_after_s": 5 }],
        "template": [{ "source": "builtin:nginx", "destination": "api.conf", "check": "true", "reload": "true" }],
    } });
    let controller: ControllerFile = serde_json::from_value(controller).unwrap();
    let router: RouterFile = serde_json::from_value(router).unwrap();
    let mut surface = Surface::default();
    for (table, keys) in [
        ("services", json!(controller.services)),
        ("checks", json!(controller.checks)),
        ("output", json!(router.output)),
    ] {
        let keys = shape("", &keys);
        assert!(
            !keys.iter().any(|key| key.ends_with('?')),
            "set each key above: {keys:?}"
        );
        surface.add(table, keys);
    }
    surface.keeps("tables");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_about_services_reloads_and_upgrades_stay() {
    let at = free_port();
    let _application = application(1, at);
    let tables = format!(
        "[services]\napi = ['127.0.0.1:{at}', '127.0.0.2:{at}']\n\
         [checks]\napi = {{ command = 'test $SERVICE_HOST = 127.0.0.1', primary = true, timeout_s = 20 }}\n"
    );
    let mut fleet = Fleet::found_by(Path::new(binary()), &tables, 1).await;
    crate::services::published(&fleet, 2).await;
    let port = forward(&mut fleet, "", "").await;
    let has_verdicts = |status: &Value| {
        ["passing", "failing"]
            .iter()
            .all(|word| status.to_string().contains(word))
    };
    router_shows(&fleet, "status", has_verdicts).await;
    let (_, mut client) = connect(port).await.unwrap();
    assert!(echoes(&mut client).await);
    eventually("the router's report", SOON, async || {
        let shown = cli(&fleet, "routers show edge -o json").await.json();
        expect(has_verdicts(&shown), || shown.to_string())
    })
    .await;

    let mut surface = Surface::default();
    add_routes(
        &mut surface,
        "router",
        fleet.routers[0].0,
        "/api/v1/status /api/v1/controllers",
    )
    .await;
    for line in [
        "cluster services",
        "routers show edge",
        "cluster services retire old --yes",
        "cluster services unretire old",
    ] {
        add_answer(&mut surface, line, &cli(&fleet, &format!("{line} -o json")).await);
    }
    let config = fleet.controllers[0].1.config.to_str().unwrap();
    let reloaded = run(&["controller", "reload", "--config", config, "-o", "json"], &[]).await;
    add_answer(&mut surface, "controller reload", &reloaded);
    add_answer(
        &mut surface,
        "router reload",
        &on_router(&fleet, "router reload -o json").await,
    );
    let upgraded = on_router(&fleet, "router upgrade -o json").await;
    let _successor = Successor::of(&upgraded.json());
    add_answer(&mut surface, "router upgrade", &upgraded);
    cli(&fleet, &format!("cluster services set spare 127.0.0.1:{at}")).await;
    let removed = cli(&fleet, "cluster services remove spare --yes -o json").await;
    add_answer(&mut surface, "cluster services remove", &removed);
    surface.keeps("services");
}
