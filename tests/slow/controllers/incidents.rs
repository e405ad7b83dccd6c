//! What operators see when something happens to a cluster: each event once, whichever controllers report it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pilothouse_ops::events::Event;
use pilothouse_proto::admin::{AddMember, change_request::Change};
use serde_json::Value;
use tokio::net::TcpListener;

use super::operators::webhooks::posted;
use support::controllers::cluster::{Cluster, eventually, fast_reports};
use support::controllers::router::{Session, hello};
use support::fleet::cli;

/// The output of `pilothouse events`, from one controller.
pub(super) async fn shown(cluster: &Cluster, through: usize, arguments: &[&str]) -> Vec<Value> {
    let endpoint = cluster.at(cluster.controllers[through].admin).to_string();
    let answer = cli(&[&["events", "-o", "json"], arguments].concat(), &endpoint).await;
    answer.json()["events"].as_array().unwrap().clone()
}

/// Codes, phases and subjects of these kinds, in order.
fn summaries(events: &[Value], codes: &[&str]) -> Vec<String> {
    let text = |event: &Value, name: &str| event[name].as_str().unwrap().to_owned();
    let wanted = events
        .iter()
        .filter(|event| codes.contains(&event["code"].as_str().unwrap()));
    wanted
        .map(|event| ["code", "phase", "subject"].map(|name| text(event, name)).join(" "))
        .collect()
}

/// Waits until exactly these events are shown, and no others with these codes.
async fn shows(cluster: &Cluster, through: usize, codes: &[&str], expected: &[&str]) -> Vec<Value> {
    let mut last = Vec::new();
    eventually(&format!("{expected:?} is shown"), async || {
        last = shown(cluster, through, &[]).await;
        let summaries = summaries(&last, codes);
        assert!(summaries.len() <= expected.len(), "{summaries:?}");
        (summaries == expected).then(|| last.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_of_membership_is_one_event_on_every_controller() {
    let mut cluster = Cluster::of(3).await;
    let follower = cluster.follower().await;
    let (mut session, _) = Session::welcomed(cluster.controllers[follower].router, hello("edge-1", 1)).await;
    session.adopt_until(&[1, 2, 3]).await;
    // The first list after a start is no event: the controller has to see it first, and it looks once a second.
    let began = Instant::now();
    eventually("the first list was seen", async || {
        (began.elapsed() > Duration::from_secs(3)).then_some(())
    })
    .await;
    let fourth = cluster.newcomer("controller-4").await;
    let peer = format!("http://{}", cluster.controllers[fourth].peer);
    cluster.change(follower, Change::Add(AddMember { peer })).await.unwrap();
    cluster.change(follower, Change::Promote(4)).await.unwrap();
    cluster.change(follower, Change::Remove(4)).await.unwrap();
    session.adopt_until(&[1, 2, 3]).await;
    let codes = [
        "controller_added",
        "controller_promoted",
        "controller_demoted",
        "controller_removed",
    ];
    let expected = codes.map(|code| format!("{code} once controller 4"));
    for through in 0..3 {
        let events = shows(&cluster, through, &codes, &expected.each_ref().map(String::as_str)).await;
        let added = events.iter().find(|event| event["code"] == "controller_added").unwrap();
        assert_eq!(
            (&added["source"], &added["facts"]["name"]),
            (&"cluster".into(), &"controller-4".into()),
            "{added}"
        );
    }
    // The last list may be sent again, and each offer needs an answer.
    tokio::spawn(async move {
        loop {
            session.adopt().await;
        }
    });
    let acknowledged = eventually("the last list is acknowledged", async || {
        let events = shown(&cluster, follower, &[]).await;
        events
            .into_iter()
            .rfind(|event| event["code"] == "list_published" && event["facts"]["routers"] == "1")
    });
    assert_eq!(acknowledged.await["facts"]["behind"], "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_is_reported_as_down_until_it_returns() {
    let mut cluster = Cluster::with(3, fast_reports()).await;
    let leader = cluster.leader().await;
    let (id, other) = (cluster.controllers[leader].id().unwrap(), (leader + 1) % 3);
    // Like a killed process: without a farewell.
    drop(cluster.take(leader));
    let next = cluster.leader().await;
    let next = cluster.controllers[next].id().unwrap();
    let down = format!("member_down began controller {id}");
    let events = shows(&cluster, other, &["member_down"], &[&down]).await;
    let event = events.iter().find(|event| event["code"] == "member_down").unwrap();
    assert_eq!(
        event["severity"], "error",
        "three controllers tolerate one failure: {event}"
    );
    let leads = events.iter().rfind(|event| event["code"] == "leader_changed").unwrap();
    assert_eq!(leads["facts"]["controller"], next.to_string(), "{leads}");
    let before = &leads["facts"]["before"];
    assert!(before.is_null() || *before == id.to_string(), "{leads}");

    // The next leader neither ends the condition nor reports it again.
    let third = (0..3)
        .find(|controller| *controller != leader && cluster.controllers[*controller].id() != Some(next))
        .unwrap();
    let third = &cluster.controllers[third];
    cluster.controllers[other]
        .admin_client()
        .await
        .transfer(third.id())
        .await
        .unwrap();
    eventually("the next leader has noticed it", async || {
        let conditions = third.running().events().active_conditions();
        conditions
            .into_iter()
            .find(|active| matches!(active.event, Event::MemberDown { .. }))
    })
    .await;
    cluster.restart(leader).await;
    cluster.serves(leader).await;
    let over = format!("member_down over controller {id}");
    for through in 0..3 {
        shows(&cluster, through, &["member_down"], &[&down, &over]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remaining_controllers_report_a_lost_quorum() {
    let mut cluster = Cluster::with(3, fast_reports()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let third = 3 - leader - follower;
    let id = cluster.controllers[leader].id().unwrap();
    // On a busy machine, the leader can miss its majority for a moment at the start, so only the latest event counts.
    let quorum_is = async |cluster: &Cluster, phase: Option<&str>| {
        eventually("the latest report on the quorum", async || {
            let events = shown(cluster, leader, &[]).await;
            let latest = events.into_iter().rfind(|event| event["code"] == "quorum_lost");
            let latest = latest.unwrap_or_default();
            let is_expected = match phase {
                Some(phase) => latest["phase"] == phase,
                None => latest["phase"] != "began",
            };
            is_expected.then_some(latest)
        })
        .await
    };
    quorum_is(&cluster, None).await;
    drop(cluster.take(follower));
    drop(cluster.take(third));
    let lost = quorum_is(&cluster, Some("began")).await;
    assert_eq!(lost["severity"], "error");
    assert_eq!(lost["subject"], format!("controller {id}"));
    let others: Vec<_> = (1..=3)
        .filter(|other| *other != id.get())
        .map(|other| other.to_string())
        .collect();
    assert_eq!(lost["facts"]["silent"], others.join(", "), "{lost}");
    // A single follower has no contact to any other controller.
    cluster.restart(follower).await;
    cluster.serves(follower).await;
    quorum_is(&cluster, Some("over")).await;
    let leader = cluster.leader().await;
    let left = if leader == follower {
        3 - follower - third
    } else {
        follower
    };
    drop(cluster.take(leader));
    // On a busy machine, each start can add a short time without a leader.
    let latest_is = async |cluster: &Cluster, expected: &str| {
        eventually(expected, async || {
            let latest = summaries(&shown(cluster, left, &[]).await, &["no_leader"]).pop()?;
            (latest == expected).then_some(())
        })
        .await;
    };
    latest_is(&cluster, "no_leader began cluster").await;
    cluster.restart(leader).await;
    cluster.serves(leader).await;
    latest_is(&cluster, "no_leader over cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_survive_a_restart_of_their_controller() {
    let mut cluster = Cluster::of(1).await;
    let superseded = Event::SessionSuperseded {
        router: "edge-9".into(),
    };
    cluster.controllers[0].running().events().raise(superseded);
    cluster.controllers[0].running().events().raise(Event::NotSaved {
        message: "the disk is full".into(),
    });
    let codes = ["session_superseded", "not_saved"];
    let before = ["session_superseded once router edge-9", "not_saved began controller 1"];
    shows(&cluster, 0, &codes, &before).await;
    for _ in 0..2 {
        cluster.restart(0).await;
        cluster.serves(0).await;
        // A condition that persists starts again after a restart.
        shows(
            &cluster,
            0,
            &codes,
            &[before[0], before[1], "not_saved over controller 1"],
        )
        .await;
    }
    cluster.stop(0).await;
    std::fs::write(cluster.data_dir(0).join("EVENTS"), "damaged").unwrap();
    cluster.restart(0).await;
    cluster.serves(0).await;
    shows(&cluster, 0, &codes, &[]).await;
}

/// A webhook, and the alerts that it received.
async fn webhook() -> (String, Arc<Mutex<Vec<Value>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, alerts) = (
        format!("http://{}", listener.local_addr().unwrap()),
        Arc::<Mutex<Vec<Value>>>::default(),
    );
    let kept = alerts.clone();
    tokio::spawn(async move {
        loop {
            let posted = posted(&listener).await;
            kept.lock()
                .unwrap()
                .extend(posted.as_array().unwrap().iter().map(|alert| alert["labels"].clone()));
        }
    });
    (url, alerts)
}

#[tokio::test(flavor = "multi_thread")]
async fn orderly_restarts_and_transfers_raise_no_alert() {
    let (url, alerts) = webhook().await;
    let mut cluster = Cluster::of(3).await;
    for controller in [0, 1, 2, 0] {
        cluster.restart_with_webhook(controller, &url).await;
    }
    let to = cluster.controllers[cluster.follower().await].id();
    cluster.admin_of(0).await.transfer(to).await.unwrap();
    cluster.leader().await;
    let last = |controller: usize| Event::FileSetAside {
        path: format!("/{controller}"),
        kept_as: "x".into(),
        message: "y".into(),
    };
    for (number, controller) in cluster.controllers.iter().enumerate() {
        controller.running().events().raise(last(number));
        eventually("the last alert is posted", async || {
            alerts
                .lock()
                .unwrap()
                .iter()
                .any(|alert| alert["subject"] == format!("/{number}"))
                .then_some(())
        })
        .await;
    }
    // A busy machine may have slow disks and links, which raise alerts of their own.
    let of_cluster = |alert: &&Value| alert["instance"] == "cluster" || alert["alertname"] == "QuorumLost";
    let alerts = alerts.lock().unwrap();
    assert_eq!(
        alerts.iter().filter(of_cluster).collect::<Vec<_>>(),
        Vec::<&Value>::new()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_member_raises_an_alert_of_the_cluster() {
    let (url, alerts) = webhook().await;
    let mut cluster = Cluster::with(3, fast_reports()).await;
    for controller in [0, 1] {
        cluster.restart_with_webhook(controller, &url).await;
    }
    let to = cluster.controllers[0].id();
    cluster.admin_of(1).await.transfer(to).await.unwrap();
    let dead = cluster.controllers[2].id().unwrap();
    drop(cluster.take(2));
    let alert = eventually("it is posted", async || {
        let alerts = alerts.lock().unwrap();
        alerts
            .iter()
            .find(|alert| alert["subject"] == format!("controller {dead}") && alert["alertname"] == "MemberDown")
            .cloned()
    })
    .await;
    let labels = ["alertname", "instance", "severity"].map(|name| alert[name].as_str().unwrap().to_owned());
    assert_eq!(labels, ["MemberDown", "cluster", "error"]);
}
