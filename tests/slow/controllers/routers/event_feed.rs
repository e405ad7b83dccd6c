//! Events of the whole cluster: reported by routers, and collected by the controller that an operator asks.

use pilothouse_ops::events::{EVENTS_KEPT_MAX, Event, REPORTED_OF_ONE_MAX};
use pilothouse_proto::admin::{self, EventsResponse};
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_proto::router::{EventReport, Hello, ReportedEvent};

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{Session, hello};

const INSTANCE: u64 = 7;

fn report(numbers: impl IntoIterator<Item = u64>) -> Says {
    let event = |number| ReportedEvent {
        number,
        at_ms: number,
        phase: "once".into(),
        severity: "warning".into(),
        code: "file_set_aside".into(),
        message: format!("number {number}"),
        ..ReportedEvent::default()
    };
    Says::Events(EventReport {
        instance: INSTANCE,
        dropped: 0,
        events: numbers.into_iter().map(event).collect(),
    })
}

async fn router_of(controller: &Controller, id: &str) -> Session {
    let hello = Hello {
        capabilities: vec!["events".into()],
        ..hello(id, 1)
    };
    let (session, welcome) = Session::welcomed(controller.router, hello).await;
    assert_eq!(
        welcome.capabilities,
        ["events"],
        "routers need this capability to report events"
    );
    session
}

/// All events that a controller shows.
async fn shown(controller: &Controller) -> EventsResponse {
    let mut stream = controller.admin_client().await.events(false).await.unwrap();
    let mut all = EventsResponse::default();
    while let Some(page) = stream.next().await.unwrap() {
        all.events.extend(page.events);
        all.not_asked = page.not_asked;
    }
    all
}

fn of<'a>(all: &'a [admin::Event], source: &str) -> Vec<&'a admin::Event> {
    all.iter().filter(|event| event.source == source).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_controller_shows_the_events_of_the_whole_cluster() {
    let mut cluster = Cluster::of(3).await;
    let mut session = router_of(&cluster.controllers[0], "edge-1").await;
    session.say(report([1, 2])).await;
    let taken = session.taken().await;
    assert_eq!((taken.instance, taken.number), (INSTANCE, 2));
    cluster.controllers[1]
        .running()
        .events()
        .raise(Event::SessionSuperseded {
            router: "edge-9".into(),
        });
    let id = |controller: usize| cluster.controllers[controller].id().unwrap().get();
    let ids = [id(0), id(1), id(2)];

    for controller in &cluster.controllers {
        let all = shown(controller).await;
        let reported = of(&all.events, "router edge-1");
        let numbers: Vec<_> = reported
            .iter()
            .map(|event| event.told.as_ref().unwrap().number)
            .collect();
        assert_eq!(
            (numbers, reported[0].reported_by, reported[0].instance),
            (vec![1, 2], ids[0], INSTANCE)
        );
        let mut own = of(&all.events, &format!("controller {}", ids[1]));
        // A slow disk or link adds events of its own.
        own.retain(|event| event.told.as_ref().unwrap().code == "session_superseded");
        assert_eq!((own.len(), own[0].reported_by), (1, ids[1]));
        assert_eq!(own[0].told.as_ref().unwrap().subject, "router edge-9");
        assert_eq!(all.not_asked, [], "every controller answered");
    }

    // A follower of the feed gets new events from every source.
    let mut stream = cluster.controllers[2].admin_client().await.events(true).await.unwrap();
    session.say(report([3])).await;
    session.taken().await;
    let news = eventually("the third event arrives", async || {
        let page = stream.next().await.unwrap().expect("the stream stays open");
        page.events
            .into_iter()
            .find(|event| event.told.as_ref().unwrap().message == "number 3")
    });
    assert_eq!(news.await.source, "router edge-1");

    cluster.stop(1).await;
    let all = shown(&cluster.controllers[0]).await;
    assert_eq!(
        all.not_asked.iter().map(|gap| gap.controller).collect::<Vec<_>>(),
        [ids[1]],
        "the gap is named"
    );
    assert_eq!(of(&all.events, "router edge-1").len(), 3, "the other events are shown");
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_events_from_one_router_evicts_no_others() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    let own = Event::SessionSuperseded {
        router: "edge-9".into(),
    };
    controller.running().events().raise(own.clone());
    let mut quiet = router_of(controller, "quiet").await;
    quiet.say(report([1])).await;
    quiet.taken().await;
    let mut loud = router_of(controller, "loud").await;
    for round in 0..40 {
        loud.say(report((1..=16).map(|number| round * 16 + number))).await;
    }
    loud.taken().await;
    // Another session of the same router shares its limit.
    eventually("its share is full", async || {
        let all = shown(controller).await;
        let count = of(&all.events, "router loud").len();
        assert!(count <= REPORTED_OF_ONE_MAX, "{count}");
        (count == REPORTED_OF_ONE_MAX).then_some(())
    })
    .await;
    let all = shown(controller).await;
    assert_eq!(of(&all.events, "router quiet").len(), 1);
    assert!(
        controller
            .running()
            .events()
            .kept()
            .iter()
            .any(|kept| kept.event == own)
    );
    assert!(all.events.len() < EVENTS_KEPT_MAX + REPORTED_OF_ONE_MAX);
    // The controller still accepts events of other routers.
    quiet.say(report([2])).await;
    quiet.taken().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_viewer_cannot_take_all_places_for_events() {
    let cluster = Cluster::secure(1).await;
    let follow = async |role| {
        let (at, security) = (
            cluster.at(cluster.controllers[0].admin),
            cluster.pki.as_ref().unwrap().security(role),
        );
        let client = pilothouse_rpc::client::AdminClient::connect(&[at], None, security).await;
        client.unwrap().events(true).await
    };
    let mut following = Vec::new();
    for role in [
        "viewer/bob",
        "viewer/bob",
        "viewer/bob",
        "viewer/bob",
        "viewer/eve",
        "admin/alice",
    ] {
        following.push(follow(role).await.unwrap());
    }
    let refused = follow("viewer/bob").await.map(drop).unwrap_err();
    assert!(
        refused.to_string().contains("already follows events 4 times"),
        "{refused}"
    );
    following.remove(0);
    eventually("a place is free again", async || follow("viewer/bob").await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_event_followers_above_the_limit() {
    const FOLLOWERS_MAX: usize = 16;
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    let mut following = Vec::new();
    for _ in 0..FOLLOWERS_MAX {
        following.push(controller.admin_client().await.events(true).await.unwrap());
    }
    let refused = controller
        .admin_client()
        .await
        .events(true)
        .await
        .map(drop)
        .unwrap_err();
    assert!(refused.to_string().contains("ask another controller"), "{refused}");
    following.pop();
    eventually("a slot is free again", async || {
        controller.admin_client().await.events(true).await.ok()
    })
    .await;
}
