//! The commands for a lost cluster destroy nothing, and say what is lost.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use pilothouse_storage::{Directory, DirectoryOptions, IoMode};

use support::fleet::{Fleet, run};
use support::process::binary;

/// Writes all entries again, so that only the journal has the bans, whether or not a checkpoint came before the kill.
fn move_to_the_journal(data: &Path) {
    let directory = Directory::open_with(
        data,
        DirectoryOptions {
            io_mode: IoMode::Inline,
            ..DirectoryOptions::default()
        },
    )
    .unwrap();
    let records = directory.log().range(1, u64::MAX, usize::MAX).unwrap();
    directory.log().truncate_after(Some(0)).unwrap();
    for record in records {
        directory.log().append(&[record]).unwrap();
        directory.log().sync().unwrap();
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_reads_a_pipe_and_keeps_the_files_of_the_operator() {
    let (mut fleet, host) = (Fleet::found(1).await, tempfile::tempdir().unwrap());
    let (data, link) = (host.path().join("disk"), host.path().join("data"));
    fs::create_dir(&data).unwrap();
    std::os::unix::fs::symlink(&data, &link).unwrap();
    let snapshot = data.join("newest.snapshot");
    fleet.cli(&["snapshot", "save", text(&snapshot)]).await.is(0, "saved");
    fleet.controllers[0].1.kill().await;
    let config = host.path().join("controller.toml");
    let listen = "peer = '127.0.0.1:1'\nrouter = '127.0.0.1:2'\nadmin = '127.0.0.1:3'";
    let settings =
        format!("name = 'new'\njoin = true\ndata_dir = {link:?}\n[listen]\n{listen}\n[tls]\ninsecure = true\n");
    fs::write(&config, settings).unwrap();

    let script = r#"cat "$1" | "$0" controller restore --from - --yes --config "$2" 2>&1"#;
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script, binary(), text(&snapshot), text(&config)])
        .stdin(Stdio::null());
    let said = String::from_utf8(shell.output().unwrap().stdout).unwrap();
    for words in [
        "controller 101 continues alone",
        "repeat the bans",
        "join tokens are dropped",
    ] {
        assert!(said.contains(words), "{said}");
    }
    assert!(link.is_symlink() && snapshot.exists() && data.join("FORMAT").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_names_a_single_member_that_still_responds() {
    let mut fleet = Fleet::found(2).await;
    fleet.controllers[0].1.kill().await;
    let recover = [
        "controller",
        "recover",
        "--yes",
        "--config",
        text(&fleet.controllers[0].1.config),
    ];
    run(&recover, &[]).await.is(1, "controller 2 still responds");
    let despite = [&recover[..], &["--despite-answers"]].concat();
    run(&despite, &[]).await.is(0, "continues alone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_is_salvaged_up_to_its_damage() {
    let mut fleet = Fleet::found(1).await;
    for router in ["kept", "damaged", "later"] {
        fleet.cli(&["routers", "ban", router, "--yes"]).await.is(0, router);
    }
    fleet.controllers[0].1.kill().await;
    let (config, data) = (fleet.controllers[0].1.config.clone(), fleet.data("controller-1"));
    move_to_the_journal(&data);
    let journal = data.join("log/journal-0");
    let at = fs::read(&journal)
        .unwrap()
        .windows(7)
        .position(|bytes| bytes == b"damaged");
    let file = fs::File::options().write(true).open(&journal).unwrap();
    file.write_all_at(b"D", at.unwrap() as u64).unwrap();

    let recover = ["controller", "recover", "--yes", "--config", text(&config)];
    run(&recover, &[]).await.is(1, "--accept-loss");
    let accepting = [&recover[..], &["--accept-loss"]].concat();
    // The damage is followed by its cost, not by the advice to salvage.
    run(&accepting, &[])
        .await
        .is(0, ")\nall writes after the log index below are lost");
    let state = pilothouse_controller::lifecycle::recovering::survey(&data, None, Default::default())
        .unwrap()
        .state;
    assert_eq!(state.banned, ["kept".parse().unwrap()].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_does_not_open_after_an_orderly_stop_costs_nothing() {
    let mut fleet = Fleet::found(1).await;
    fleet.cli(&["routers", "ban", "kept", "--yes"]).await.is(0, "kept");
    let unit = &mut fleet.controllers[0].1;
    unit.process().signal(nix::sys::signal::Signal::SIGTERM);
    assert!(unit.ended().await.success());
    let (config, data) = (unit.config.clone(), fleet.data("controller-1"));
    let store = data.join("log/db");
    let flipped: Vec<_> = fs::read(&store).unwrap().iter().map(|byte| byte ^ 1).collect();
    fs::write(store, flipped).unwrap();

    let recover = [
        "controller",
        "recover",
        "--yes",
        "--accept-loss",
        "--config",
        text(&config),
    ];
    run(&recover, &[]).await.is(0, "continues alone");
    let state = pilothouse_controller::lifecycle::recovering::survey(&data, None, Default::default())
        .unwrap()
        .state;
    assert_eq!(state.banned, ["kept".parse().unwrap()].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_journal_is_not_taken_for_an_empty_one() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    let log = fleet.data("controller-1").join("log");
    for name in ["journal-0", "journal-1", "journal-reaches"] {
        let _ = fs::remove_file(log.join(name));
    }
    let unit = &mut fleet.controllers[0].1;
    unit.run();
    assert!(!unit.ended().await.success());
    unit.says("journal-0 is missing").await;
}
