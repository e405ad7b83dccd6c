//! Operator commands against a scripted controller: the requests they send, and how each kind of answer ends.

mod scripted;

use serde_json::{Value, json};

use self::scripted::{Scripted, controller};

#[tokio::test]
async fn time_reset_reports_how_far_the_time_was_ahead() {
    let ahead = controller(Scripted::default()).await;
    let answer = ahead.run(&["cluster", "time", "reset", "-o", "json"]).await;
    assert_eq!(
        answer.json(),
        json!({ "reset": true, "before_ms": 9_000, "time_ms": 2_000 }),
        "{}",
        answer.err
    );
    assert!(
        ahead
            .run(&["cluster", "time", "reset"])
            .await
            .out
            .contains("set back by 7 s")
    );
    let right = controller(Scripted {
        refuse: true,
        ..Scripted::default()
    })
    .await;
    let answer = right.run(&["cluster", "time", "reset"]).await;
    assert!(
        answer.code == 0 && answer.out.contains("nothing was changed"),
        "{}",
        answer.out
    );
}

#[tokio::test]
async fn interrupted_change_says_that_it_continues() {
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", mute.local_addr().unwrap());
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_pilothouse"));
    command
        .args(["cluster", "promote", "4", "--insecure", "--endpoint", &endpoint])
        .kill_on_drop(true);
    let running = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let _connection = mute.accept().await.unwrap();
    let process = nix::unistd::Pid::from_raw(running.id().unwrap().cast_signed());
    nix::sys::signal::kill(process, nix::sys::signal::Signal::SIGINT).unwrap();
    let answer = running.wait_with_output().await.unwrap();
    let error = String::from_utf8_lossy(&answer.stderr);
    assert!(
        answer.status.code() == Some(1) && error.contains("continue a change that has started"),
        "{error}"
    );
}

/// It begins like a snapshot, because `snapshot save` refuses any other file at once.
const OLDER: &[u8] = b"PH\x89SNAP\nolder";

#[tokio::test]
async fn truncated_snapshot_does_not_replace_an_older_one() {
    let (controller, folder) = (controller(Scripted::default()).await, tempfile::tempdir().unwrap());
    let (file, path) = (
        folder.path().join("saved"),
        folder.path().join("saved").display().to_string(),
    );
    std::fs::write(&file, OLDER).unwrap();
    let answer = controller.run(&["snapshot", "save", &path]).await;
    assert!(
        answer.code == 1 && answer.err.contains("ended after 3 of 10 bytes"),
        "{}",
        answer.err
    );
    assert_eq!(std::fs::read(&file).unwrap(), OLDER);
    assert_eq!(
        std::fs::read_dir(folder.path()).unwrap().count(),
        1,
        "no partial file is left"
    );
}

#[tokio::test]
async fn a_save_that_fails_or_is_interrupted_keeps_the_older_file() {
    let (controller, folder) = (
        controller(Scripted {
            refuse: true,
            ..Scripted::default()
        })
        .await,
        tempfile::tempdir().unwrap(),
    );
    let path = folder.path().join("saved");
    std::fs::write(&path, OLDER).unwrap();
    let save = |before: &str| {
        let mut shell = tokio::process::Command::new("bash");
        let run = format!("{before} exec \"$0\" snapshot save \"$1\"");
        shell.args(["-c", &run, env!("CARGO_BIN_EXE_pilothouse")]).arg(&path);
        shell
            .env("PILOTHOUSE_ENDPOINT", &controller.endpoint)
            .env("PILOTHOUSE_INSECURE", "yes");
        shell
    };
    let full = save("trap '' XFSZ; ulimit -f 0;").output().await.unwrap();
    let error = String::from_utf8_lossy(&full.stderr);
    assert!(
        full.status.code() == Some(1) && error.contains("File too large"),
        "{error}"
    );
    assert_eq!(
        std::fs::read_dir(folder.path()).unwrap().count(),
        1,
        "the incomplete file is deleted"
    );
    let mut interrupted = save("").stderr(std::process::Stdio::null()).spawn().unwrap();
    let process = nix::unistd::Pid::from_raw(interrupted.id().unwrap().cast_signed());
    let mut ticks = tokio::time::interval(std::time::Duration::from_millis(5));
    while !folder.path().join(".saved.0.pilothouse-part").exists() && interrupted.try_wait().unwrap().is_none() {
        ticks.tick().await;
    }
    let _ = nix::sys::signal::kill(process, nix::sys::signal::Signal::SIGINT);
    assert!(!interrupted.wait().await.unwrap().success());
    assert_eq!(std::fs::read(&path).unwrap(), OLDER);
}

#[tokio::test]
async fn resumed_snapshot_that_ends_early_is_an_error() {
    let controller = controller(Scripted {
        refuse: true,
        ..Scripted::default()
    })
    .await;
    let answer = controller.run(&["snapshot", "save", "--stale", "-"]).await;
    assert!(
        answer.code == 1 && answer.err.contains("ended after 3 of 10 bytes"),
        "{}",
        answer.err
    );
}

#[tokio::test]
async fn snapshot_download_resumes_after_a_broken_connection() {
    let answer = controller(Scripted {
        refuse: true,
        ..Scripted::default()
    })
    .await
    .run(&["snapshot", "save", "-"])
    .await;
    assert_eq!((answer.code, answer.out.as_str()), (0, "a snapshot"), "{}", answer.err);
    assert_eq!(answer.err.matches("the connection broke").count(), 3, "{}", answer.err);
}

#[tokio::test]
async fn change_shows_progress_on_stderr_and_its_outcome_on_stdout() {
    let controller = controller(Scripted::default()).await;
    let answer = controller
        .run(&["cluster", "add", "--peer", "http://127.0.0.1:9", "--wait", "-o", "json"])
        .await;
    assert_eq!(answer.code, 0, "{}", answer.err);
    assert_eq!(
        answer.json(),
        json!({ "change": "add", "member": 4, "failure_tolerance": 1 })
    );
    assert!(answer.err.contains("learner 4 is 120 entries behind"), "{}", answer.err);

    let answer = controller.run(&["cluster", "remove", "2"]).await;
    assert!(answer.out.starts_with("controller 2 was removed"), "{}", answer.out);
    assert!(
        answer.err.contains("accept no changes if one more voter fails"),
        "{}",
        answer.err
    );
    let changes = [
        &["promote", "2"][..],
        &["demote", "2"],
        &["set-address", "2", "--admin", "http://127.0.0.1:9"],
    ];
    for change in changes {
        let answer = controller.run(&[&["cluster"], change].concat()).await;
        assert_eq!(answer.code, 0, "{change:?}: {}", answer.err);
    }
    let asked = controller.asked.lock().unwrap().join("\n");
    for expected in [
        "(Some(Add(AddMember { peer: \"http://127.0.0.1:9\" })), true)",
        "(Some(Remove(2)), false)",
        "(Some(Promote(2)), false)",
        "(Some(Demote(2)), false)",
        "(Some(Readdress(Readdress { id: 2, peer: [], router: [], admin: [\"http://127.0.0.1:9\"] })), false)",
    ] {
        assert!(asked.contains(expected), "{expected} is not in\n{asked}");
    }
}

#[tokio::test]
async fn refusal_exits_with_1_and_prints_a_reason_and_a_hint() {
    let controller = controller(Scripted {
        refuse: true,
        ..Scripted::default()
    })
    .await;
    let answer = controller.run(&["cluster", "demote", "2"]).await;
    assert_eq!((answer.code, answer.out.as_str()), (1, ""));
    assert!(
        answer
            .err
            .ends_with("error: controller 2 is down, so a majority would be lost\nhint: start controller 2 first\n"),
        "{}",
        answer.err
    );
}

#[tokio::test]
async fn lists_routers_of_all_pages_and_names_gaps() {
    let controller = controller(Scripted::default()).await;
    let answer = controller.run(&["routers", "list", "-o", "json"]).await;
    let list = answer.json();
    let ids: Vec<_> = list["routers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|router| router["id"].clone())
        .collect();
    assert_eq!(ids, ["edge-1", "edge-2", "edge-3"]);
    assert_eq!(list["unreachable"], json!([2]));
    assert!(
        answer.err.contains("the sessions of controller 2 are unknown"),
        "{}",
        answer.err
    );

    assert_eq!(
        controller
            .run(&["routers", "show", "edge-3", "-o", "json"])
            .await
            .json()["id"],
        "edge-3"
    );
    assert_eq!(controller.run(&["routers", "forget", "edge-3"]).await.code, 0);
    let banned = controller.run(&["routers", "ban", "edge-9"]).await;
    assert_eq!(banned.code, 0, "an unknown router can be banned");
    assert!(banned.out.contains("pilothouse routers unban edge-9"), "{}", banned.out);
    // Without `--again`, the router would keep its banned certificate and ignore the new token.
    assert!(banned.out.contains("router enroll --again"), "{}", banned.out);
    // A redirection would let every user of the host read the token.
    assert!(banned.out.contains("--id edge-9 --out token"), "{}", banned.out);
    assert!(
        banned.err.contains("no router edge-9 is registered: check the id"),
        "{}",
        banned.err
    );
    assert_eq!(controller.run(&["routers", "unban", "edge-4"]).await.code, 0);
    assert_eq!(controller.run(&["routers", "unban", "edge-9"]).await.code, 1);
    for command in ["show", "forget"] {
        let answer = controller.run(&["routers", command, "edge-9"]).await;
        assert_eq!((answer.code, answer.out.as_str()), (1, ""));
        assert!(answer.err.contains("router edge-9 is unknown"), "{}", answer.err);
    }
}

#[tokio::test]
async fn prints_only_the_token_on_stdout_and_instructions_on_stderr() {
    let controller = controller(Scripted::default()).await;
    let create = ["token", "create", "--role", "router", "--id", "edge-7"];
    let answer = controller.run(&[&create[..], &["--ttl", "2h"]].concat()).await;
    assert_eq!((answer.code, answer.out.as_str()), (0, "pht1_secret\n"));
    assert!(
        answer.err.contains("not shown again") && answer.err.contains("pilothouse router run"),
        "{}",
        answer.err
    );
    assert!(
        !answer.err.contains("pht1_"),
        "a secret is printed once: {}",
        answer.err
    );
    let asked = controller.asked.lock().unwrap().join("\n");
    assert!(asked.contains("edge-7") && asked.contains("7200000"), "{asked}");

    let answer = controller.run(&[&create[..], &["-o", "json"]].concat()).await;
    let expected = json!({ "token": "pht1_secret", "token_id": "", "role": "router", "id": "edge-7", "expires_ms": 7 });
    assert_eq!(answer.json(), expected);
    assert_eq!(
        controller.run(&[&create[..], &["--ttl", "soon"]].concat()).await.code,
        2
    );
    assert_eq!(
        controller
            .run(&["token", "create", "--role", "owner", "--id", "edge-7"])
            .await
            .code,
        2
    );
}

#[tokio::test]
async fn an_upgrade_is_shown_planned_and_finalized() {
    let controller = controller(Scripted::default()).await;
    let answer = controller.run(&["cluster", "upgrade", "status", "-o", "json"]).await;
    assert_eq!(
        (answer.code, &answer.json()["target"]),
        (0, &json!(3)),
        "{}",
        answer.err
    );
    assert_eq!(
        controller.run(&["cluster", "upgrade", "plan", "--to", "3"]).await.code,
        0
    );
    let answer = controller
        .run(&["cluster", "upgrade", "finalize", "--wait", "-o", "json"])
        .await;
    assert_eq!(
        (answer.code, answer.json()),
        (0, json!({ "feature_level": 3 })),
        "{}",
        answer.err
    );
    assert!(
        answer.err.contains("waiting: controller 3 does not answer"),
        "{}",
        answer.err
    );
    let asked = controller.asked.lock().unwrap().join("\n");
    for expected in [
        "UpgradeRequest { level: 0, plan: false }",
        "UpgradeRequest { level: 3, plan: true }",
        "FinalizeUpgradeRequest { level: 0, wait: true }",
    ] {
        assert!(asked.contains(expected), "{expected} is not in\n{asked}");
    }
    assert_eq!(
        controller
            .run(&["cluster", "upgrade", "finalize", "--to", "0"])
            .await
            .code,
        2
    );
}

#[tokio::test]
async fn blocked_upgrade_plan_and_finalize_exit_with_1() {
    let controller = controller(Scripted {
        refuse: true,
        ..Scripted::default()
    })
    .await;
    let answer = controller.run(&["cluster", "upgrade", "status"]).await;
    assert!(
        answer.code == 0 && answer.out.contains("blocked: controller 3 does not answer"),
        "{}",
        answer.out
    );
    assert_eq!(controller.run(&["cluster", "upgrade", "plan"]).await.code, 1);
    let answer = controller.run(&["cluster", "upgrade", "finalize"]).await;
    assert_eq!((answer.code, answer.out.as_str()), (1, ""));
    assert!(
        answer
            .err
            .ends_with("error: controller 3 does not answer\nhint: start it\n"),
        "{}",
        answer.err
    );
}

#[tokio::test]
async fn events_are_printed_as_text_and_json_and_gaps_are_named() {
    let controller = controller(Scripted::default()).await;
    let table = controller.run(&["events"]).await;
    assert_eq!(
        (table.code, table.err.as_str()),
        (0, "events of controller 2 are missing: it does not answer\n")
    );
    let lines: Vec<_> = table.out.lines().collect();
    assert!(lines.len() == 3 && lines[0].starts_with("TIME"), "{}", table.out);
    let reported = lines[2].contains("router edge-1 (reported by 1)") && lines[2].contains("the disk is full");
    assert!(reported, "{}", table.out);

    let matters = controller.run(&["events", "--severity", "warning", "-o", "json"]).await;
    let matters = matters.json();
    assert_eq!(matters["events"].as_array().unwrap().len(), 1, "{matters}");
    assert_eq!(
        (&matters["events"][0]["source"], &matters["not_asked"][0]["controller"]),
        (&json!("router edge-1"), &json!(2))
    );

    let followed = controller.run(&["events", "--follow", "-o", "json"]).await;
    let sources: Vec<Value> = followed
        .out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["source"].clone())
        .collect();
    assert_eq!(
        sources,
        ["controller 1", "router edge-1"],
        "a repeated event is shown once"
    );
    let said = followed
        .err
        .matches("no longer sends events (it ended the stream): reconnecting")
        .count();
    assert_eq!(said, 2, "{}", followed.err);
    assert!(
        followed.code == 1 && followed.err.contains("\nhint: use one"),
        "{}",
        followed.err
    );
    let asked = controller.asked.lock().unwrap().clone();
    assert_eq!(
        asked.iter().filter(|asked| asked.contains("follow: true")).count(),
        3,
        "{asked:?}"
    );
}
