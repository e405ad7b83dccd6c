//! Runs the commands that print tables on a narrow pseudo-terminal. In a pipe they would not fold their lines.

use std::io::Read as _;
use std::process::Stdio;

use support::fleet::{Fleet, run};
use support::process::{binary, command};

const COLUMNS: usize = 60;

/// Expects a fleet with the router `edge-1`. Stops its first controller in the end.
pub(crate) async fn assert_tables_fit(fleet: &mut Fleet) {
    let endpoint = format!("http://127.0.0.1:{}", fleet.controllers[0].0.admin);
    let [controller, router] = [&fleet.controllers[0].1, &fleet.routers[0].1].map(|unit| unit.config.display());
    let [snapshot, authority, data] = ["saved.snapshot", "authority", "controller-1"].map(|name| fleet.data(name));
    let [snapshot, authority, data] = [&snapshot, &authority, &data].map(|path| path.to_str().unwrap());
    run(
        &["pki", "init", "--dir", authority, "--trust-domain", "example.org"],
        &[],
    )
    .await
    .is(0, "");
    for line in [
        "cluster status",
        "cluster status -o wide",
        "cluster status --all",
        "cluster members",
        "cluster upgrade status",
        "cluster upgrade plan",
        "routers list",
        "routers list -o wide",
        "routers list --summary",
        "routers convergence",
        "routers show edge-1 --live",
        "events",
        "token list",
        "check",
        &format!("status --config {controller}"),
        &format!("status --config {router}"),
        &format!("router list --config {router}"),
        &format!("config show --origin --config {controller}"),
        &format!("snapshot save {snapshot}"),
        &format!("snapshot inspect {snapshot}"),
        &format!("pki show {authority}"),
    ] {
        assert_fits(line, &endpoint).await;
    }
    fleet.controllers[0].1.kill().await;
    assert_fits(&format!("controller recover --survey {data}"), &endpoint).await;
}

async fn assert_fits(line: &str, endpoint: &str) {
    let (mut screen, terminal) = support::terminal::open();
    // With an endpoint, `status` would show the cluster instead of the configured daemon.
    let cluster = [("PILOTHOUSE_ENDPOINT", endpoint), ("PILOTHOUSE_INSECURE", "yes")];
    let child = tokio::process::Command::from(command(binary().as_ref()))
        .args(line.split(' '))
        .envs(cluster.into_iter().filter(|_| !line.contains("--config")))
        .envs([("COLUMNS", COLUMNS.to_string().as_str()), ("NO_COLOR", "1")])
        .stdout(terminal)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let shown = tokio::task::spawn_blocking(move || {
        let mut bytes = Vec::new();
        // Linux reports the end of the output as an error.
        let _ = screen.read_to_end(&mut bytes);
        String::from_utf8(bytes).unwrap()
    });
    let ended = child.wait_with_output().await.unwrap();
    let shown = shown.await.unwrap();
    // A check may fail on a busy machine, and still prints its table.
    assert!(!shown.trim().is_empty(), "`{line}` printed nothing: {ended:?}");
    let fits = shown.lines().all(|row| row.chars().count() <= COLUMNS);
    assert!(fits, "`{line}` is wider than {COLUMNS} columns:\n{shown}");
}
