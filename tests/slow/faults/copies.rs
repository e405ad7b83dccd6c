//! Copies of a controller's data directory: one that replaces the original, and one that runs beside it. A copy lacks
//! entries that the original acknowledged, so it does not count, and the operator is alerted.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use support::fleet::Fleet;
use support::storage::copy;
use support::{SOON, STEADY, eventually, expect};

/// How long writes are observed beside a copy: the longest time until it stands for election.
const WATCHED: Duration = Duration::from_millis(2 * STEADY.election_max_ms);

/// Waits until the cluster reports this event about a controller.
async fn reported(fleet: &Fleet, code: &str, controller: usize) {
    eventually(&format!("{code} is reported"), SOON, async || {
        let events = fleet.cli(&["events", "-o", "json"]).await;
        let listed: Value = serde_json::from_str(&events.out).unwrap_or(Value::Null);
        let id = controller.to_string();
        let of_it = |event: &Value| event["code"] == code && event["facts"]["controller"] == id;
        let listed = listed["events"].as_array().cloned().unwrap_or_default();
        expect(listed.iter().any(of_it), || format!("{events:?}"))
    })
    .await;
}

/// Commits changes that a copy will lack.
async fn write(fleet: &Fleet, name: &str, count: usize) {
    for nth in 0..count {
        let router = format!("{name}-{nth}");
        fleet.cli(&["routers", "ban", &router]).await.is(0, "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_copy_of_a_voters_directory_does_not_count_and_is_reported() {
    let mut fleet = Fleet::found(3).await;
    let voter = (fleet.leader().await + 1) % 3;
    let data = fleet.data(&format!("controller-{}", voter + 1));
    fleet.controllers[voter].1.kill().await;
    copy(&data, &fleet.data("older"));
    fleet.controllers[voter].1.run();
    fleet.settled(3).await;
    write(&fleet, "before", 5).await;
    // A copy can lack only what the original acknowledged.
    eventually("it has the writes", SOON, async || {
        let status = fleet.status().await;
        expect(status["members"][voter]["lag_entries"] == 0, || status.to_string())
    })
    .await;
    fleet.controllers[voter].1.kill().await;
    fs::remove_dir_all(&data).unwrap();
    fs::rename(fleet.data("older"), &data).unwrap();
    fleet.controllers[voter].1.run();
    reported(&fleet, "member_went_back", voter + 1).await;
    let status = fleet.settled(2).await;
    assert_eq!(
        (&status["failure_tolerance"], &status["members"][voter]["state"]),
        (&0.into(), &"down".into())
    );
    write(&fleet, "after", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_beside_the_original_is_reported_and_disturbs_no_write() {
    let mut fleet = Fleet::found(3).await;
    let copied = (fleet.leader().await + 1) % 3;
    let data = fleet.data(&format!("controller-{}", copied + 1));
    fleet.controllers[copied].1.kill().await;
    copy(&data, &fleet.data("copy"));
    fleet.controllers[copied].1.run();
    fleet.settled(3).await;
    let (_, _copy) = fleet.double(copied, "copy");
    reported(&fleet, "member_twice", copied + 1).await;
    let before = fleet.status().await;
    let mut rounds = tokio::time::interval(WATCHED / 3);
    for round in 0..=3 {
        rounds.tick().await;
        write(&fleet, &format!("beside-{round}"), 1).await;
    }
    let after = fleet.settled(3).await;
    assert_eq!(
        (&after["term"], &after["failure_tolerance"]),
        (&before["term"], &1.into())
    );
}
