//! Sessions: what controllers send to routers, and what they report about them to operators.

use std::time::Duration;

use bytes::Bytes;
use pilothouse_controller::ControllerParts;
use pilothouse_controller::routers::SessionTimeouts;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_ops::events::{Event, Severity, Subject, since_1970};
use pilothouse_proto::admin::{AddMember, ListRoutersRequest, RouterStatus, change_request::Change};
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_proto::router::{Ack, FlatList, HeldVersion, Hello, Nack, RouterHeartbeat, WatchRequest};
use pilothouse_rpc::list_codec::{self, Codec};
use prost::Message;

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{Session, client, hello, named, register, registration, structured};

async fn shown(controller: &Controller, router: &str) -> Option<RouterStatus> {
    let only = ListRoutersRequest {
        only: router.to_owned(),
        ..Default::default()
    };
    controller
        .admin_client()
        .await
        .list_routers(only)
        .await
        .unwrap()
        .routers
        .pop()
}

pub(crate) fn short_timeouts() -> ControllerParts {
    let session_timeouts = SessionTimeouts {
        heartbeat: Duration::from_millis(100),
        ..SessionTimeouts::default()
    };
    ControllerParts {
        session_timeouts,
        ..ControllerParts::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_controller_shows_what_a_router_acknowledged() {
    let cluster = Cluster::of(3).await;
    register(cluster.controllers[0].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    let (mut first, welcome) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    let (mut second, _) = Session::welcomed(cluster.controllers[1].router, hello("edge-1", 1)).await;
    assert_eq!(
        (welcome.protocol, welcome.controller_id, welcome.heartbeat_ms),
        (2, 1, 1000)
    );
    let list = first.adopt().await;
    assert_eq!(named(&list), [1, 2, 3]);
    assert_eq!(named(&second.adopt().await), [1, 2, 3]);
    let version = list.version.unwrap();
    for controller in &cluster.controllers {
        let router = eventually("the acknowledgement is shown", async || {
            shown(controller, "edge-1")
                .await
                .filter(|router| router.current && router.controllers == [1, 2])
        })
        .await;
        assert_eq!(router.held, format!("{}.{}", version.epoch, version.index));
        assert_eq!(
            (router.protocol, router.registered, router.last_refusal.as_str()),
            (2, true, "")
        );
        assert!(router.last_heard_ms.is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hello_without_a_version_gets_protocol_1() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    let old = Hello {
        router_id: "old-1".into(),
        ..Hello::default()
    };
    let (mut session, welcome) = Session::welcomed(controller.router, old).await;
    assert_eq!(welcome.protocol, 1);
    let update = session.update().await;
    assert_eq!(update.protocol, 1);
    let list = FlatList::decode(update.list).unwrap();
    assert_eq!(list.addresses, [format!("http://{}", controller.router)]);
    assert_eq!(list.index >> 32, 1);
    let before = shown(controller, "old-1").await.unwrap();
    assert_eq!((before.protocol, before.held.as_str(), before.current), (1, "", false));

    // A router of protocol 1 knows no versions: its ACK shows what it holds, and a heartbeat without a version changes
    // nothing.
    session.say(Says::Heartbeat(RouterHeartbeat::default())).await;
    session
        .say(Says::Ack(Ack {
            nonce: update.nonce,
            ..Ack::default()
        }))
        .await;
    session
        .say(Says::Heartbeat(RouterHeartbeat {
            source: "told twice".into(),
            ..Default::default()
        }))
        .await;
    let held = eventually("the heartbeat after it has arrived", async || {
        shown(controller, "old-1")
            .await
            .filter(|router| router.source == "told twice")
    })
    .await;
    let newest = controller.running().publisher().newest().unwrap();
    assert_eq!(
        (held.held, held.current),
        (newest.held().list.version().to_string(), true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_list_is_an_event_and_is_shown_to_operators() {
    let cluster = Cluster::of(3).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    let update = session.update().await;
    let nack = Nack {
        nonce: update.nonce,
        reason: "foreign_cluster".into(),
        message: "of another cluster".into(),
        ..Nack::default()
    };
    session.say(Says::Nack(nack)).await;
    for controller in &cluster.controllers {
        eventually("the refusal is shown", async || {
            shown(controller, "edge-1")
                .await
                .filter(|router| router.last_refusal == "foreign_cluster")
        })
        .await;
    }
    let events = cluster.controllers[0].running().events().kept();
    assert!(
        events
            .iter()
            .any(|e| matches!(&e.event, Event::RouterRefused { router, .. } if router == "edge-1"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn late_offer_lowers_the_severity_only_for_plausible_reasons() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    for (reason, router, severity) in [
        ("stale", "edge-1", Severity::Info),
        ("foreign_cluster", "edge-2", Severity::Warning),
    ] {
        let (mut session, _) = Session::welcomed(controller.router, hello(router, 1)).await;
        let nonce = session.update().await.nonce;
        session
            .say(Says::Nack(Nack {
                nonce,
                reason: reason.into(),
                late: true,
                ..Nack::default()
            }))
            .await;
        let refused = eventually("it is recorded as an event", async || {
            let kept = controller.running().events().kept();
            kept.into_iter()
                .find(|kept| kept.event.subject() == Subject::Router(router.into()))
        })
        .await;
        assert_eq!(refused.event.severity(), severity, "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_session_replaces_an_older_one_with_the_same_id() {
    let cluster = Cluster::of(2).await;
    let controller = &cluster.controllers[0];
    let (mut older, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    let (mut elsewhere, _) = Session::welcomed(cluster.controllers[1].router, hello("edge-1", 1)).await;
    let (mut reconnected, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    assert_eq!(older.goodbye().await.reason, "superseded");
    let superseded = || {
        let kept = controller.running().events().kept();
        kept.iter()
            .filter(|e| matches!(e.event, Event::SessionSuperseded { .. }))
            .count()
    };
    assert_eq!(superseded(), 0, "a reconnect of the same boot is no event");
    let (mut newer, _) = Session::welcomed(controller.router, hello("edge-1", 2)).await;
    assert_eq!(reconnected.goodbye().await.reason, "superseded");
    assert_eq!(superseded(), 1);
    newer.adopt().await;
    elsewhere.adopt().await;
    assert_eq!(shown(controller, "edge-1").await.unwrap().controllers, [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_list_is_sent_again_after_a_heartbeat() {
    let cluster = Cluster::with(1, short_timeouts()).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    let lost = session.update().await;
    eventually("the list is sent again", async || {
        session.say(Says::Heartbeat(RouterHeartbeat::default())).await;
        match session.next().await {
            Some(Ok(Kind::Update(again))) => {
                assert!(again.nonce > lost.nonce);
                assert_eq!((&again.list, &again.digest), (&lost.list, &lost.digest));
                Some(())
            }
            Some(Ok(Kind::Heartbeat(heartbeat))) => {
                assert_eq!(heartbeat.digest, lost.digest);
                assert!(heartbeat.leader_contact_age_ms < 5_000);
                None
            }
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_answers_move_the_next_heartbeat_into_a_round() {
    let mut parts = ControllerParts::default();
    parts.session_timeouts.heartbeat = Duration::from_millis(1_400);
    let cluster = Cluster::with(1, parts).await;
    let paced = Hello {
        capabilities: vec!["paced".into()],
        ..hello("edge-1", 1)
    };
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, paced).await;
    session.adopt().await;
    let announced = async |session: &mut Session| loop {
        if let Kind::Heartbeat(heartbeat) = session.next().await.unwrap().unwrap() {
            break u128::from(heartbeat.heartbeat_ms);
        }
    };
    // The second one comes after a whole interval, so the controller answers from then on.
    assert_eq!(
        [announced(&mut session).await, announced(&mut session).await],
        [1_400; 2]
    );
    let before = since_1970().as_millis();
    session.say(Says::Heartbeat(RouterHeartbeat::default())).await;
    let interval = announced(&mut session).await;
    let mut sent = before..=since_1970().as_millis();
    assert!(
        interval > 1_200 && sent.any(|at| (at + interval) % 200 == 0),
        "{interval} ms"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_routers_that_report_a_newer_list() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    let counts = async |count| {
        eventually("the status has the count", async || {
            let status = controller.admin_client().await.status().await.unwrap();
            (status.routers_ahead == count).then_some(())
        })
        .await;
    };
    let (mut first, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    let list = first.adopt().await;
    let ahead_by = |entries| {
        let mut version = list.version.unwrap();
        version.index += entries;
        Some(HeldVersion {
            cluster_id: list.cluster_id.clone(),
            version: Some(version),
            ..HeldVersion::default()
        })
    };
    for (entries, count) in [(100, 1), (0, 0)] {
        let heartbeat = RouterHeartbeat {
            held: ahead_by(entries),
            ..RouterHeartbeat::default()
        };
        first.say(Says::Heartbeat(heartbeat)).await;
        counts(count).await;
    }
    let newer = Hello {
        held: ahead_by(100),
        ..hello("edge-2", 1)
    };
    let _second = Session::welcomed(controller.router, newer).await;
    // The second status follows one that has seen the router, without a message in between.
    counts(1).await;
    counts(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_holds_a_newer_list_is_not_offered_an_older_one() {
    let cluster = Cluster::with(1, short_timeouts()).await;
    let port = cluster.controllers[0].router;
    let (mut first, _) = Session::welcomed(port, hello("edge-1", 1)).await;
    let list = first.adopt().await;
    let mut version = list.version.unwrap();
    version.index += 100;
    let held = HeldVersion {
        cluster_id: list.cluster_id,
        version: Some(version),
        digest: None,
        rank: 0,
    };
    let (mut second, _) = Session::welcomed(
        port,
        Hello {
            held: Some(held),
            ..hello("edge-2", 1)
        },
    )
    .await;
    for _ in 0..5 {
        let next = second.next().await;
        assert!(matches!(next, Some(Ok(Kind::Heartbeat(_)))), "{next:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_receives_the_list_and_every_later_one() {
    let mut cluster = Cluster::of(1).await;
    let watch = WatchRequest {
        router_id: String::new(),
        protocol_min: 2,
        protocol_max: 2,
    };
    let mut updates = client(cluster.controllers[0].router)
        .await
        .watch(watch)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(named(&structured(&updates.message().await.unwrap().unwrap())), [1]);
    let newcomer = cluster.newcomer("controller-9").await;
    let peer = format!("http://{}", cluster.controllers[newcomer].peer);
    cluster.change(0, Change::Add(AddMember { peer })).await.unwrap();
    assert_eq!(named(&structured(&updates.message().await.unwrap().unwrap())), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn last_registered_of_two_routers_with_the_same_id_stays() {
    let cluster = Cluster::of(2).await;
    let [first, second] = [&cluster.controllers[0], &cluster.controllers[1]];
    let superseded = |controller: &Controller| {
        let kept = controller.running().events().kept();
        kept.iter()
            .filter(|e| matches!(e.event, Event::SessionSuperseded { .. }))
            .count()
    };
    register(first.router, registration("edge-1", 1, 1)).await.unwrap();
    let (mut older, _) = Session::welcomed(first.router, hello("edge-1", 1)).await;
    let (mut other, _) = Session::welcomed(first.router, hello("edge-2", 1)).await;
    older.adopt().await;
    let (mut newer, _) = Session::welcomed(second.router, hello("edge-1", 2)).await;
    newer.adopt().await;
    register(second.router, registration("edge-1", 2, 1)).await.unwrap();
    assert_eq!(older.goodbye().await.reason, "superseded");
    assert_eq!((superseded(first), superseded(second)), (1, 0));

    // A follower applies a registration some milliseconds after the leader has answered it.
    eventually("both controllers know the newer start", async || {
        let node = second.running().node();
        node.read(|state| state.routers.get("edge-1")?.history.superseded_boots.pop())
    })
    .await;
    // It does not replace the other session, whichever controller it tries.
    for controller in [first, second] {
        let (mut again, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
        assert_eq!(again.goodbye().await.reason, "superseded");
    }
    assert_eq!((superseded(first), superseded(second)), (2, 1));
    eventually("one session is left", async || {
        let controllers = shown(first, "edge-1").await.unwrap().controllers;
        (controllers == [second.id().unwrap().get()]).then_some(())
    })
    .await;
    other.adopt().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn faulty_encoder_publishes_no_list() {
    for wrong in ProtocolRange::SUPPORTED.versions() {
        withholds(Codec::with_encoder(move |list, protocol| {
            if protocol == wrong {
                Bytes::new()
            } else {
                list_codec::encode(list, protocol)
            }
        }))
        .await;
    }
}

async fn withholds(codec: Codec) {
    let mut cluster = Cluster::with(
        0,
        ControllerParts {
            codec,
            ..ControllerParts::default()
        },
    )
    .await;
    let controller = cluster.founder_alone().await;
    let running = cluster.controllers[controller].running();
    eventually("the list is withheld", async || {
        let kept = running.events().kept();
        kept.iter()
            .any(|e| matches!(e.event, Event::PublicationWithheld { .. }))
            .then_some(())
    })
    .await;
    let refused = Session::open(cluster.controllers[controller].router, hello("edge-1", 1))
        .await
        .refused()
        .await;
    assert_eq!(refused.reason, "not_ready");
    assert!(refused.retry_after_ms > 0);
}
