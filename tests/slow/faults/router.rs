//! A real router whose files are damaged between two runs, and one that is killed while it adopts lists.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use serde_json::Value;

use support::fleet::{Fleet, Unit};
use support::{SOON, eventually, expect, http};

/// How often a router is killed while lists change.
const KILLS: usize = 12;

async fn status(port: u16) -> Result<Value, String> {
    http::get_json(port, "/api/v1/status").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_sets_a_damaged_list_aside_and_recovers() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let committed = fleet.status().await["list_version"].clone();
    let data = fleet.data("edge-1");
    let current = data.join("list.current");
    let good = fs::read(&current).unwrap();
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let damages = [
        ("emptied", Vec::new()),
        ("truncated", good[..good.len() / 2].to_vec()),
        ("corrupt", flipped),
        ("foreign", b"{\"addresses\": []}".to_vec()),
    ];
    for (lives, (damage, bytes)) in (1..).zip(damages) {
        fleet.routers[0].1.kill().await;
        fs::write(&current, bytes).unwrap();
        fs::remove_file(data.join("list.previous"))
            .or_else(|_| fs::metadata(&data).map(drop))
            .unwrap();
        fleet.routers[0].1.run();
        eventually(
            &format!("{damage}: it holds the committed list again"),
            SOON,
            || async {
                let status = status(fleet.routers[0].0).await?;
                expect(status["held"]["version_text"] == committed, || status.to_string())
            },
        )
        .await;
        // Another thread writes the log.
        eventually(&format!("{damage}: it is logged once"), SOON, || async {
            let log = fleet.routers[0].1.log();
            expect(log.matches("file_set_aside").count() == lives, || log)
        })
        .await;
        let names = fs::read_dir(&data)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        assert_eq!(
            names.filter(|name| name.starts_with("list.current.rejected-")).count(),
            lives,
            "{damage}"
        );
        eventually(&format!("{damage}: the list is saved again"), SOON, || async {
            let saved = fs::read(&current).map_err(|error| error.to_string())?;
            expect(saved.len() >= good.len(), || format!("{} bytes", saved.len()))
        })
        .await;
    }
    fleet.routers_are_current().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_killed_during_adoption_never_loses_its_list() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let mut newest = (0, 0);
    for round in 0..KILLS {
        // A demotion and a promotion each change the list twice: for the joint membership and after it.
        let change = if round % 2 == 0 { "demote" } else { "promote" };
        let member = (fleet.leader().await + 1) % 3 + 1;
        let member = if round % 2 == 0 { member } else { learner(&fleet).await };
        let member = member.to_string();
        let arguments = ["cluster", change, "--yes", member.as_str()];
        let (port, mut router) = fleet.routers.remove(0);
        // The kill hits another moment of the change in every round.
        let moment = Duration::from_millis(10 * u64::try_from(round).unwrap());
        let killed = async {
            tokio::time::timeout(moment, std::future::pending::<()>())
                .await
                .unwrap_err();
            router.kill().await;
            router.run();
        };
        let (answer, ()) = tokio::join!(fleet.cli(&arguments), killed);
        assert_eq!(answer.code, 0, "{answer:?}");
        fleet.routers.push((port, router));
        let held = eventually("the router is up and has a list", SOON, || async {
            let status = status(port).await?;
            version(&status["held"]["version"]).ok_or_else(|| status.to_string())
        })
        .await;
        assert!(held >= newest, "round {round}: {held:?} is older than {newest:?}");
        newest = held;
    }
    fleet.routers_are_current().await;
    let log = fleet.routers[0].1.log();
    assert!(!log.contains("file_set_aside"), "a file was damaged by a kill: {log}");
}

/// Waits for the saved list in the output file, which the router writes at its start.
async fn wait_for_output(unit: &Unit, path: &Path) {
    eventually("the data plane has the saved list", SOON, || async {
        let list = fs::read_to_string(path).map_err(|error| format!("{error}: {}", unit.log()))?;
        expect(list.contains("controller-1"), || list)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_starts_without_its_port_or_a_writable_directory() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    fleet.routers[0].1.kill().await;
    fleet.controllers[0].1.kill().await;
    let (port, data) = (fleet.routers[0].0, fleet.data("edge-1"));
    // A directory cannot be opened for writing as a file, not even by root.
    fs::remove_file(data.join("lock")).unwrap();
    fs::create_dir(data.join("lock")).unwrap();
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let output = fleet.data("controllers.json");
    let router = fleet.stray_router(0, "edge-1-again", |config| {
        config.replace("[labels]", &format!("[output]\njson_file = {output:?}\n[labels]"))
    });
    wait_for_output(&router, &output).await;
    for words in [
        "cannot write to the data directory",
        "cannot listen on",
        "another one",
        "write access",
    ] {
        router.says(words).await;
    }

    drop(taken);
    fs::remove_dir(data.join("lock")).unwrap();
    for kind in ["not_listening", "not_saved"] {
        eventually(&format!("{kind} is over"), SOON, || async {
            let (_, metrics) = http::get(port, "/metrics").await?;
            let line = format!("pilothouse_events_lasting{{kind=\"{kind}\"}} 0");
            expect(metrics.contains(&line), || format!("{metrics}\n{}", router.log()))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_in_place_of_a_saved_list_is_set_aside() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    fleet.routers[0].1.kill().await;
    let current = fleet.data("edge-1").join("list.current");
    fs::remove_file(&current).unwrap();
    nix::unistd::mkfifo(&current, Mode::S_IRUSR | Mode::S_IWUSR).unwrap();
    fleet.routers[0].1.run();
    fleet.routers_are_current().await;
    assert!(fs::metadata(&current).unwrap().is_file());
    let router = &mut fleet.routers[0].1;
    router.process().signal(Signal::SIGTERM);
    assert!(router.ended().await.success(), "{}", router.log());
}

fn version(value: &Value) -> Option<(u64, u64)> {
    Some((value["epoch"].as_u64()?, value["index"].as_u64()?))
}

/// The member that is currently not a voter.
async fn learner(fleet: &Fleet) -> usize {
    let status = fleet.status().await;
    let members = status["members"].as_array().unwrap();
    let learner = members.iter().find(|member| member["role"] == "learner").unwrap();
    usize::try_from(learner["id"].as_u64().unwrap()).unwrap()
}
