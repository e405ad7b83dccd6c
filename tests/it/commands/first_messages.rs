//! What a newcomer reads after the usual first mistakes.

use std::net::TcpListener;

use support::cli::pilothouse;
use support::fleet::Fleet;
use support::ports::free_port;

#[tokio::test]
async fn a_router_with_one_seed_warns_only_with_the_real_reason() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("served");
    fleet.routers[0].1.says("adopted a controller list").await;
    let log = fleet.routers[0].1.log();
    assert!(!log.contains("no controller responds"), "{log}");

    fleet.controllers[0].1.kill().await;
    fleet.router("alone");
    fleet.routers[1].1.says("no controller responds").await;
    let log = fleet.routers[1].1.log();
    assert!(log.contains("Connection refused"), "{log}");
}

#[tokio::test]
async fn each_broken_forwarder_has_its_own_line() {
    let mut fleet = Fleet::found(1).await;
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let outputs = format!(
        "output.forward = [{{ service = 'api', listen = '{}' }}, {{ service = 'apo', listen = '{}' }}]",
        taken.local_addr().unwrap(),
        free_port()
    );
    fleet.router_with("edge", &outputs);
    for words in ["cannot listen", "free the port", "no such service"] {
        fleet.routers[0].1.says(words).await;
    }
}

#[test]
fn hints_lead_to_the_next_command() {
    pilothouse(&["router", "status"]).is(2, "pilothouse status");
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().to_str().unwrap();
    let init = ["cluster", "init", "127.0.0.1", "--out", home, "--home"];
    pilothouse(&[&init[..], &["/proc/home"]].concat()).is(1, "writable directory with --home");
    pilothouse(&[&init[..], &[home]].concat()).is(0, "");
    pilothouse(&[&init[..], &[home]].concat()).is(1, "to start over");
}

#[test]
fn short_help_fits_one_screen_and_long_help_has_every_command() {
    let short = pilothouse(&["-h"]).is(0, "pilothouse cluster init").out;
    let rows: usize = short.lines().map(|line| line.len().div_ceil(80).max(1)).sum();
    assert!(rows < 24, "{short}");
    assert!(
        short.contains("\n  status ") && !short.contains("\n  snapshot "),
        "{short}"
    );
    pilothouse(&["--help"]).is(0, "\n  snapshot ").is(0, "Exit codes");
    pilothouse(&["cluster", "-h"]).is(0, "set-address");
}
