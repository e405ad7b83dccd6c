//! `router reload` and `router upgrade` under an open connection.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;

use super::forwarder::forward;
use super::{applied, on_router, serving};
use support::application::{answering, application, connect, echoes};
use support::ports::free_port;
use support::process::Successor;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_outlasts_a_reload_and_an_upgrade() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", "").await;
    let (_, mut kept) = connect(port).await.unwrap();

    let added = free_port();
    let config = fleet.routers[0].1.config.clone();
    let both = format!("forward = [{{ service = 'api', listen = '{added}' }}, ");
    fs::write(
        &config,
        fs::read_to_string(&config).unwrap().replace("forward = [", &both),
    )
    .unwrap();
    on_router(&fleet, "router reload").await.is(0, "reloaded");
    assert!(echoes(&mut kept).await);
    assert_eq!(answering(added).await, [1]);

    let _successor = Successor::of(&on_router(&fleet, "router upgrade -o json").await.json());
    assert!(fleet.routers[0].1.ended().await.success());
    assert!(echoes(&mut kept).await);
    assert_eq!(answering(port).await, [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_router_repairs_its_emptied_list_file() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", "").await;
    fleet.controllers[0].1.kill().await;
    let file = fleet.data("edge").join("list.current");
    let saved = fs::read(&file).unwrap();

    fs::write(&file, "").unwrap();
    fleet.routers[0].1.says("file_repaired").await;
    assert_eq!(fs::read(&file).unwrap(), saved, "at rest");

    fs::write(&file, "").unwrap();
    let config = &fleet.routers[0].1.config;
    fs::write(config, fs::read_to_string(config).unwrap().replace("north", "south")).unwrap();
    on_router(&fleet, "router reload").await.is(0, "reloaded");
    assert_eq!(answering(port).await, [1]);

    fs::remove_file(&file).unwrap();
    fleet.routers[0].1.process().signal(Signal::SIGTERM);
    fleet.routers[0].1.ended().await;
    assert_eq!(fs::read(&file).unwrap(), saved, "at a stop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistyped_forwarder_takes_no_working_port_away() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", ", grace_s = 0").await;
    let (_, mut kept) = connect(port).await.unwrap();
    let taken = free_port();
    let _other_program = application(1, taken);
    let config = &fleet.routers[0].1.config;
    let working = fs::read_to_string(config).unwrap();
    let listen = format!("'{port}'");

    for (mistyped, reason) in [
        (working.replace("'api'", "'apii'"), "no such service"),
        (working.replace(&listen, &format!("'{taken}'")), "in use"),
        (working.replace(&listen, &format!("'{at}'")), "left to the server"),
    ] {
        fs::write(config, mistyped).unwrap();
        on_router(&fleet, "router reload").await.is(1, reason);
        on_router(&fleet, "router upgrade").await.is(1, reason);
        assert!(echoes(&mut kept).await);
        assert_eq!(answering(port).await, [1]);
    }
    fs::write(config, format!("zoone = 'north'\n{working}")).unwrap();
    on_router(&fleet, "router reload").await.is(1, "did you mean");
    fs::write(config, format!("alerts.url = hunter2\n{working}")).unwrap();
    on_router(&fleet, "router reload").await.is(1, "hunter2");

    fs::write(config, &working).unwrap();
    let status = on_router(&fleet, "status -o json").await.is(0, "is not TOML");
    assert!(!status.out.contains("hunter2"), "conditions leave the host");
    on_router(&fleet, "router reload")
        .await
        .is(0, ": unchanged")
        .is(0, config.to_str().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_applies_an_included_file_and_names_hidden_keys() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    fleet.router_with("edge", "sessions = 1");
    applied(&fleet).await;
    let config = &fleet.routers[0].1.config;
    let own = fs::read_to_string(config).unwrap();
    fs::write(config, format!("include = 'fleet.toml'\n{own}")).unwrap();
    on_router(&fleet, "router reload")
        .await
        .is(1, "cannot read the included file");

    let port = free_port();
    let shared = config.with_file_name("fleet.toml");
    fs::write(
        &shared,
        format!("sessions = 3\noutput.forward = [{{ service = 'api', listen = {port} }}]"),
    )
    .unwrap();
    let reloaded = on_router(&fleet, "router reload -o json").await;
    let reloaded = reloaded.is(0, "sessions of the included file is hidden by").json();
    assert_eq!(reloaded["files"], json!([shared, config]));
    assert_eq!(reloaded["changed"], json!(["output.forward"]));
    assert_eq!(answering(port).await, [1]);

    let including = fs::read_to_string(config).unwrap();
    let hiding = format!(
        "{including}\n[[output.forward]]\nservice = 'api'\nlisten = {}",
        free_port()
    );
    fs::write(config, hiding).unwrap();
    on_router(&fleet, "router reload")
        .await
        .is(1, &format!("port {port} would close"));
    fs::write(config, including).unwrap();
    for blank in ["", "\n", "\u{feff} \r\n"] {
        fs::write(&shared, blank).unwrap();
        on_router(&fleet, "router reload").await.is(1, "is empty");
    }
    assert_eq!(answering(port).await, [1]);
    fs::write(&shared, "# none").unwrap();
    on_router(&fleet, "router reload").await.is(0, "output.forward");
    fs::write(&shared, "include = 'fleet.toml'").unwrap();
    on_router(&fleet, "router reload").await.is(1, "fleet.toml:1");
}
