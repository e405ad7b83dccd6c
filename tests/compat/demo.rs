//! `pilothouse demo --scenario rolling-upgrade`, over mutual TLS: it exits with 0 for a real older binary, and with 1
//! for one that reports a wrong version.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::builds;
use support::process::{binary, write_script};

/// Longest run of the demo, which has its own limit of two minutes.
const END_WITHIN: Duration = Duration::from_secs(150);

/// Runs the demo with this older binary. Returns its exit code and output.
async fn upgraded_from(older: &Path) -> (Option<i32>, String) {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = tokio::process::Command::new(binary());
    command
        .args(["demo", "--scenario", "rolling-upgrade", "--older"])
        .arg(older);
    command
        .env("TMPDIR", temporary.path())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let done = tokio::time::timeout(END_WITHIN, command.output())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        std::fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "the demo deletes its folder"
    );
    let said = [done.stdout, done.stderr].concat();
    (done.status.code(), String::from_utf8_lossy(&said).into_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_demo_upgrades_an_older_cluster_and_reports_the_result() {
    let _alone = super::ALONE.lock().await;
    let older = builds::previous();
    let (code, said) = upgraded_from(&older.program).await;
    assert_eq!(code, Some(0), "{said}");
    let went = format!(
        "5 processes were upgraded from {} to {}",
        older.version,
        builds::this().version
    );
    assert!(
        said.contains(&went) && said.contains("all routers always had a list"),
        "{said}"
    );
    println!(
        "{}",
        said.lines()
            .rfind(|line| line.contains("longest gap"))
            .unwrap_or_default()
            .trim()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_demo_fails_if_the_older_binary_reports_a_wrong_version() {
    let _alone = super::ALONE.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let liar = folder.path().join("pilothouse");
    let older = builds::previous();
    let text = format!(
        "[ \"$1\" = --version ] && echo pilothouse 0.0.9 && exit\nexec {} \"$@\"",
        older.program.display()
    );
    write_script(&liar, &text);
    let (code, said) = upgraded_from(&liar).await;
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("instead of 0.0.9"), "{said}");
}
