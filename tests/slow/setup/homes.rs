//! Where the daemons live under units that name two state directories each, as the packaged ones do.

use std::fs;

use super::{Site, steady};
use support::process::Process;

/// Starts a daemon with these state directories, and waits until it serves.
async fn start(site: &Site, role: &str, directories: &[&str]) -> Process {
    let (flags, asked, answer) = match role {
        "controller" => ("--invitation 1", "cluster status", "leader"),
        _ => (
            "--token-file token --id edge-1",
            "routers convergence --wait 100%",
            "1 of 1",
        ),
    };
    let paths: Vec<_> = directories.iter().map(|name| site.at(name)).collect();
    paths.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let mut command = site.command(&format!("{role} run {flags}"));
    command.env("STATE_DIRECTORY", std::env::join_paths(paths).unwrap());
    if role == "controller" {
        command.envs(steady());
    }
    let daemon = Process::of(&mut command, &site.at(&format!("{role}.log")));
    site.shows(asked, answer).await;
    daemon
}

async fn write_token(site: &Site) {
    site.has_voters(&[1]).await;
    let token = site.run("token create --role router --id edge-1").await;
    fs::write(site.at("token"), token.is(0, "").out).unwrap();
}

fn assert_at_home(site: &Site) {
    assert!(site.at("controller/data/FORMAT").exists() && site.at("router/tls/key.pem").exists());
    for other in ["backups", "outputs"] {
        assert_eq!(fs::read_dir(site.at(other)).unwrap().count(), 0, "{other}");
    }
}

#[tokio::test]
async fn each_daemon_lives_in_the_directory_of_its_role() {
    let site = Site::prepared(1).await;
    let _controller = start(&site, "controller", &["backups", "controller"]).await;
    write_token(&site).await;
    let _router = start(&site, "router", &["outputs", "router"]).await;
    assert_at_home(&site);
}

#[tokio::test]
async fn misplaced_home_opens_and_the_warning_moves_it() {
    let site = Site::prepared(1).await;
    let mut controller = start(&site, "controller", &["backups"]).await;
    write_token(&site).await;
    start(&site, "router", &["outputs"]).await.kill().await;
    controller.kill().await;
    // Neither daemon could start blank.
    fs::remove_file(site.at("token")).unwrap();
    fs::remove_file(site.at("1")).unwrap();

    let mut running = Vec::new();
    for (role, other) in [("controller", "backups"), ("router", "outputs")] {
        start(&site, role, &[other, role]).await.kill().await;
        let log = fs::read_to_string(site.at(&format!("{role}.log"))).unwrap();
        let line = log.split_once("move them: ").unwrap().1.lines().next().unwrap();
        let moved = tokio::process::Command::new("sh").args(["-c", line]).status().await;
        assert!(moved.unwrap().success(), "{line}");
        running.push(start(&site, role, &[other, role]).await);
    }
    assert_at_home(&site);
}
