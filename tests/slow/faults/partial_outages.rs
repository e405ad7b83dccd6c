//! Which controller answers an operator: one that hangs, was removed or is isolated never speaks for the cluster.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;
use tempfile::TempDir;

use support::fleet::{Fleet, Ports, Unit, founder, steady};
use support::{SOON, eventually, expect, http};

const STATUS: [&str; 4] = ["cluster", "status", "-o", "json"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_controller_does_not_block_commands() {
    let mut fleet = Fleet::found(3).await;
    let to = ["cluster", "transfer", "--to", "3"];
    assert_eq!(fleet.cli(&to).await.out, "controller 3 is now the leader\n");
    // Every command tries this endpoint first.
    fleet.controllers[0].1.process().signal(Signal::SIGSTOP);
    for command in [
        &STATUS[..],
        &["routers", "list"],
        &["cluster", "upgrade", "status"],
        &to,
    ] {
        let answer = fleet.cli(command).await;
        assert!(answer.code == 0, "{answer:?}");
    }
    let status = fleet.cli(&STATUS).await.json();
    assert_eq!(
        (&status["leader"], &status["view"]["current"]),
        (&json!(3), &json!(true)),
        "{status}"
    );
    fleet.controllers[0].1.process().signal(Signal::SIGCONT);
    fleet.settled(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_controller_does_not_answer_for_the_cluster() {
    let fleet = Fleet::found(3).await;
    let removed = fleet.cli(&["cluster", "remove", "--yes", "1"]).await;
    assert!(
        removed
            .out
            .ends_with("stop its process; remove it from endpoints and seeds\n"),
        "{removed:?}"
    );
    // The removed controller still runs, and its endpoint is tried first.
    let status = fleet.settled(2).await;
    assert_eq!(
        (&status["voters"], &status["view"]["respondent"]),
        (&json!([2, 3]), &json!("leader")),
        "{status}"
    );
    let alone = fleet.cli_at(0, &STATUS).await;
    assert_eq!(
        (alone.code, &alone.json()["view"]["respondent"]),
        (1, &json!("removed"))
    );
    assert!(
        alone.err.starts_with("note: controller 1 was removed from the cluster"),
        "{}",
        alone.err
    );
    for command in [&["cluster", "members"][..], &["routers", "list"], &["events"]] {
        assert_eq!(fleet.cli_at(0, command).await.code, 1, "{command:?}");
        assert_eq!(fleet.cli(command).await.code, 0, "{command:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_removed_while_down_learns_of_its_removal() {
    let mut fleet = Fleet::found(3).await;
    let gone = (fleet.leader().await + 1) % 3;
    let id = (gone + 1).to_string();
    fleet.controllers[gone].1.kill().await;
    fleet.settled(2).await;
    eventually("the plan does not wait for it", SOON, || async {
        let plan = fleet.cli(&["cluster", "remove", "--dry-run", &id]).await;
        expect(plan.out.contains("does not respond"), || format!("{plan:?}"))
    })
    .await;
    let removed = fleet.cli(&["cluster", "remove", "--yes", &id]).await;
    assert_eq!(removed.code, 0, "{removed:?}");
    fleet.controllers[gone].1.run();
    fleet.controllers[gone]
        .1
        .says("this controller was removed from the cluster")
        .await;
    let (status, why) = http::get(fleet.controllers[gone].0.http, "/readyz").await.unwrap();
    assert!(status == 503 && why.contains("was removed from its cluster"), "{why}");
    let alone = fleet.cli_at(gone, &STATUS).await;
    assert_eq!(
        (alone.code, &alone.json()["view"]["respondent"]),
        (1, &json!("removed"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_controller_reports_it_at_once_with_its_last_state() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let leader = fleet.leader().await;
    for other in [(leader + 1) % 3, (leader + 2) % 3] {
        fleet.controllers[other].1.kill().await;
    }
    // Raft still considers it the leader, and both others answered it a moment ago.
    let answer = fleet.cli(&["cluster", "status"]).await;
    assert_eq!(answer.code, 1, "{answer:?}");
    assert!(answer.out.contains("only 1 of 3 voters is up"), "{}", answer.out);
    assert!(
        answer.err.contains("has no leader") && answer.err.contains("\nhint: "),
        "{}",
        answer.err
    );
    let answer = fleet.cli(&STATUS).await;
    let status = answer.json();
    assert_eq!(
        (answer.code, &status["leader"], &status["failure_tolerance"]),
        (1, &json!(null), &json!(0))
    );
    let down = status["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|member| member["state"] != "up");
    let down: Vec<_> = down.collect();
    assert!(
        down.len() == 2 && down.iter().all(|member| member.get("lag_entries").is_none()),
        "{down:?}"
    );

    for command in [
        &["routers", "list", "-o", "json"][..],
        &["routers", "show", "edge-1", "-o", "json"],
    ] {
        let answer = fleet.cli(command).await;
        let shown = answer.json();
        assert!(answer.code == 0 && answer.out.contains("edge-1"), "{answer:?}");
        assert_eq!(
            (&shown["view"]["current"], &shown["view"]["respondent"]),
            (&json!(false), &json!("without_leader"))
        );
        assert!(answer.err.contains("may be outdated"), "{}", answer.err);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_controller_names_the_command_that_updates_its_address() {
    let mut fleet = Fleet::found(3).await;
    let moved = (fleet.leader().await + 1) % 3;
    let (before, after) = (fleet.controllers[moved].0.router, Ports::free().router);
    let unit = &mut fleet.controllers[moved].1;
    unit.kill().await;
    let config = fs::read_to_string(&unit.config).unwrap();
    fs::write(&unit.config, config.replace(&before.to_string(), &after.to_string())).unwrap();
    unit.run();
    let command = format!("cluster set-address {} --router http://127.0.0.1:{after}", moved + 1);
    unit.says(&format!("run `pilothouse {command}`")).await;
    let port = fleet.controllers[moved].0.http;
    let (status, why) = http::get(port, "/readyz").await.unwrap();
    assert!(status == 503 && why.contains(&command), "{why}");

    // It does not stay the leader, because the others may be unable to forward to it.
    for round in 1..=2 {
        eventually("it hands over", SOON, || async {
            let log = fleet.controllers[moved].1.log();
            if log.matches("moved=true").count() >= round {
                return Ok(());
            }
            fleet
                .cli(&["cluster", "transfer", "--to", &(moved + 1).to_string()])
                .await;
            Err(log)
        })
        .await;
        eventually("another one leads", SOON, || async {
            expect(fleet.leader().await != moved, String::new)
        })
        .await;
    }

    let done = fleet.cli(&command.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(done.code, 0, "{done:?}");
    eventually("it is ready", SOON, || async {
        let (status, why) = http::get(port, "/readyz").await?;
        expect(status == 200, || why)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_with_different_member_lists_form_no_cluster() {
    let folder = TempDir::new().unwrap();
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let peers = ports.map(|ports| format!("http://127.0.0.1:{}", ports.peer));
    let units = [(1, 2), (2, 3), (3, 3)].map(|(id, count)| {
        let config = founder(folder.path(), id, &peers[..count], ports[id - 1], "insecure = true") + &steady();
        Unit::start("controller", folder.path(), &format!("controller-{id}"), &config)
    });
    let shown = |count: usize| {
        let one = |(id, peer)| format!("{id} (controller-{id} at {peer})");
        (1..).zip(&peers[..count]).map(one).collect::<Vec<_>>().join(", ")
    };
    for (unit, theirs, own) in [(&units[0], 3, 2), (&units[1], 2, 3), (&units[2], 2, 3)] {
        unit.says("initial_members differs, so no cluster is formed").await;
        unit.says(&format!("has {}; this one has {}", shown(theirs), shown(own)))
            .await;
    }
    for Ports { http, .. } in ports {
        let (status, why) = http::get(http, "/readyz").await.unwrap();
        assert!(status == 503 && why.contains("belongs to no cluster yet"), "{why}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_plan_with_several_endpoints_starts_one_trial() {
    let fleet = Fleet::found(3).await;
    for _ in 0..5 {
        fleet.cli(&["cluster", "upgrade", "plan"]).await.is(0, "feature level");
    }
}
