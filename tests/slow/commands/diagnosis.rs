//! What an operator learns from real processes: `check`, `status`, debug bundles and log filters.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};

use support::SOON;
use support::fleet::{Fleet, run, steady};
use support::process::{binary, command};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_follow_a_cluster_that_loses_its_members() {
    let mut fleet = Fleet::found(3).await;
    fleet
        .cli(&["check", "--wait", "-o", "junit"])
        .await
        .is(0, "failures=\"0\"");
    assert_eq!(
        fleet.cli_at(0, &["status", "--all", "--json"]).await.json()["views"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    let other = Fleet::found(1).await;
    let both = [&fleet, &other]
        .map(|one| format!("http://127.0.0.1:{}", one.controllers[0].0.admin))
        .join(",");
    fleet
        .cli(&["status", "--all", "--endpoint", &both])
        .await
        .is(1, "disagree about: cluster");

    fleet.controllers[2].1.kill().await;
    fleet.settled(2).await;
    fleet
        .cli(&["check"])
        .await
        .is(1, "controller-3 does not respond")
        .is(1, "error: 1 of");
    fleet.controllers[1].1.kill().await;
    assert_eq!(
        fleet.cli(&["check", "--json"]).await.json()["checks"][0]["result"],
        "fail"
    );
    fleet.controllers[1..].iter_mut().for_each(|(_, unit)| unit.run());
    fleet.cli(&["check", "--wait"]).await.is(0, "all members respond");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_shows_its_daemon_in_ten_lines_and_checks_itself() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    fleet.routers[0].1.says("checked disk space").await;
    fs::set_permissions(fleet.data("edge-1"), fs::Permissions::from_mode(0o777)).unwrap();
    for (unit, is, checked) in [
        (&fleet.controllers[0].1, "leader, list 1.1", "elections allow 300ms"),
        (&fleet.routers[0].1, "1.1 (source: newest)", "every user may change"),
    ] {
        let config = unit.config.to_str().unwrap();
        assert!(
            run(&["status", "--config", config], &[])
                .await
                .is(0, is)
                .out
                .lines()
                .count()
                <= 10
        );
        let answer = run(&["check", "--pre", "--config", config], &[]).await;
        support::cli::passes_but_for_disk_speed(&answer);
        assert!(answer.out.contains(checked), "{answer:?}");
    }
    let router = ["status", "--config", fleet.routers[0].1.config.to_str().unwrap()];
    let operators_shell = [("PILOTHOUSE_ENDPOINT", "http://127.0.0.1:1")];
    run(&router, &operators_shell).await.is(0, "source: newest");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watching_outlives_the_controller_and_ends_with_its_reader() {
    let mut fleet = Fleet::found(1).await;
    let mut watch = command(binary().as_ref());
    watch
        .args(["status", "--watch", "--config"])
        .arg(&fleet.controllers[0].1.config)
        .stdout(std::process::Stdio::piped());
    fleet.controllers[0].1.kill().await;
    let mut watch = tokio::process::Command::from(watch)
        .kill_on_drop(true)
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let shown = async {
        assert!(
            BufReader::new(watch.stderr.take().unwrap())
                .lines()
                .next_line()
                .await?
                .unwrap()
                .starts_with("error:")
        );
        fleet.controllers[0].1.run();
        assert!(
            BufReader::new(watch.stdout.take().unwrap())
                .lines()
                .next_line()
                .await?
                .unwrap()
                .starts_with("controller")
        );
        watch.wait().await
    };
    assert!(tokio::time::timeout(SOON, shown).await.unwrap().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_filters_change_without_a_restart() {
    let mut fleet = Fleet::found(2).await;
    fleet
        .cli_at(0, &["debug", "log-level", "info,openraft=debug", "--controller", "2"])
        .await
        .is(0, "2: info ->");
    fleet.controllers[1].1.says("DEBUG").await;
    assert!(!fleet.controllers[0].1.log().contains("DEBUG"));

    let unit = &mut fleet.controllers[1].1;
    for ignored in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM] {
        unit.process().signal(ignored);
        unit.says(ignored.as_str()).await;
    }
    let config = fs::read_to_string(&unit.config).unwrap();
    for (level, says) in [
        ("loud", "the current filter stays"),
        ("pilothouse=info", "reloaded log.level"),
    ] {
        fs::write(&unit.config, format!("{config}[log]\nlevel = \"{level}\"\n")).unwrap();
        unit.process().signal(Signal::SIGHUP);
        unit.says(says).await;
    }
    fleet
        .cli(&["debug", "log-level", "warn"])
        .await
        .is(0, "2: pilothouse=info -> warn");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_has_what_the_live_controllers_know_and_no_secret() {
    let folder = tempfile::tempdir().unwrap();
    let backup = format!(
        "[backup]\ndir = {:?}\nafter_save = \"false --password hunter2\"\n\
         [alerts]\nurl = \"http://127.0.0.1:{}/hunter2\"\n",
        folder.path(),
        support::ports::free_port()
    );
    let mut fleet = Fleet::found_by(binary().as_ref(), &(backup + &steady()), 3).await;
    fleet.controllers[0].1.says("backup.after_save for").await;
    fleet.controllers[0].1.says("cannot post alerts").await;
    fleet.controllers[2].1.kill().await;
    let file = folder.path().join("debug.tar");
    let arguments = ["debug", "bundle", file.to_str().unwrap()];
    fleet.cli_at(0, &arguments).await.is(0, "missing: controller-3");
    fleet.cli_at(0, &arguments).await.is(1, "name another file");

    assert!(
        command("tar".as_ref())
            .arg("xf")
            .arg(&file)
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );
    let expected = [
        ("status.json", "voters"),
        ("checks.txt", "does not respond"),
        ("events.json", "leader_changed"),
        ("controller-2/metrics.txt", "pilothouse_raft_term"),
        ("controller-2/log.txt", "controller started"),
        ("controller-1/configuration.txt", "after_save"),
    ];
    for (name, words) in expected {
        assert!(
            fs::read_to_string(folder.path().join("pilothouse-debug").join(name))
                .unwrap()
                .contains(words),
            "{name}"
        );
    }
    assert!(!fs::read_to_string(&file).unwrap().contains("hunter2"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
}

#[tokio::test]
async fn endless_commands_end_with_their_output() {
    let fleet = Fleet::found(1).await;
    for (line, code) in [
        ("events --follow --config $1 | head -n 1; exit ${PIPESTATUS[0]}", 0),
        ("routers list --watch --config $1 >/dev/full", 1),
        ("--help >/dev/full", 1),
    ] {
        let mut shell = command("bash".as_ref());
        shell
            .args(["-c", &format!("$0 {line}"), binary()])
            .arg(&fleet.controllers[0].1.config);
        let ended = tokio::process::Command::from(shell).kill_on_drop(true).output();
        let ended = tokio::time::timeout(SOON, ended).await.expect(line).unwrap();
        assert_eq!(ended.status.code(), Some(code), "{line}: {ended:?}");
    }
}
