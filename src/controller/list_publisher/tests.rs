//! Which lists are published, and who may subscribe.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use prometheus_client::registry::Registry;

use super::*;
use pilothouse_domain::fixtures::Draft;
use pilothouse_domain::ids::{BootId, ControllerId};
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::list_codec;

/// The list of a cluster of `controllers`, from the membership entry at `log_index`.
fn list(controllers: u64, log_index: u64) -> ControllerList {
    let voters: Vec<_> = (1..=controllers).collect();
    Draft {
        log_index,
        ..Draft::new(&[&voters], &[])
    }
    .list()
}

fn publisher(codec: Codec) -> (Arc<ListPublisher>, Events) {
    let events = Events::default();
    (
        ListPublisher::new(codec, events.clone(), Metrics::new(&mut Registry::default())),
        events,
    )
}

fn session(router: &str, boot: u128) -> Arc<LiveSession> {
    let router = RouterId::new(router).unwrap();
    Arc::new(LiveSession::new(
        router,
        Some(BootId::from_u128(boot)),
        "0.1.0",
        ProtocolVersion::STRUCTURED,
        None,
    ))
}

fn superseded(events: &Events) -> usize {
    events
        .kept()
        .iter()
        .filter(|kept| matches!(kept.event, Event::SessionSuperseded { .. }))
        .count()
}

/// Faults of an encoder.
const FAULTS: [fn(Bytes) -> Bytes; 4] = [
    |_| Bytes::new(),
    |bytes| bytes.slice(..bytes.len() / 2),
    |bytes| {
        let mut bytes = bytes.to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        bytes.into()
    },
    |bytes| {
        [
            bytes,
            Bytes::from(vec![0; pilothouse_domain::controller_list::LIST_BYTES_MAX]),
        ]
        .concat()
        .into()
    },
];

#[test]
fn keeps_the_last_good_list_when_an_encoder_is_faulty() {
    // One protocol at a time: the others are correct, so each check has to find the fault on its own.
    for wrong in ProtocolRange::SUPPORTED.versions() {
        for (number, fault) in FAULTS.into_iter().enumerate() {
            check_faulty_encoding(wrong, number, fault);
        }
    }
}

fn check_faulty_encoding(wrong: ProtocolVersion, number: usize, fault: fn(Bytes) -> Bytes) {
    let case = format!("fault {number} in protocol {wrong}");
    let broken = Arc::new(AtomicBool::new(false));
    let (publisher, events) = publisher(Codec::with_encoder({
        let broken = broken.clone();
        move |list, protocol| {
            let bytes = list_codec::encode(list, protocol);
            if broken.load(Ordering::Relaxed) && protocol == wrong {
                fault(bytes)
            } else {
                bytes
            }
        }
    }));
    let lists = publisher.published();
    assert!(publisher.publish(&list(3, 5), &[]));
    broken.store(true, Ordering::Relaxed);
    assert!(!publisher.publish(&list(3, 9), &[]), "{case}");
    let seen = lists.borrow().clone().unwrap();
    assert_eq!(*seen.held().list, list(3, 5), "{case}");
    assert_eq!(publisher.newest(), Some(seen));
    let withheld = events
        .kept()
        .iter()
        .filter(|e| e.event.code() == "publication_withheld")
        .count();
    assert_eq!(withheld, 1, "{case}");
}

#[test]
fn detects_a_controller_missing_from_one_encoding() {
    for wrong in ProtocolRange::SUPPORTED.versions() {
        let (publisher, events) = publisher(Codec::with_encoder(move |whole, protocol| {
            // Routers would accept this list; only a comparison with the original shows the fault.
            list_codec::encode(if protocol == wrong { &SMALLER } else { whole }, protocol)
        }));
        assert!(!publisher.publish(&list(3, 5), &[]), "protocol {wrong}");
        assert!(matches!(
            &events.kept()[0].event,
            Event::PublicationWithheld {
                reason: "undecodable",
                ..
            }
        ));
    }
}

/// `list(3, 5)` without one member.
static SMALLER: std::sync::LazyLock<ControllerList> = std::sync::LazyLock::new(|| list(2, 5));

#[test]
fn publishes_nothing_when_the_first_encoding_is_faulty() {
    let (publisher, events) = publisher(Codec::with_encoder(|_, _| Bytes::new()));
    assert!(!publisher.publish(&list(3, 5), &[]));
    assert_eq!(publisher.newest(), None);
    assert_eq!(events.kept().len(), 1);
}

#[test]
fn withholds_an_older_list() {
    let (publisher, events) = publisher(Codec::default());
    assert!(publisher.publish(&list(3, 9), &[]));
    assert!(!publisher.publish(&list(3, 5), &[]));
    assert_eq!(*publisher.newest().unwrap().held().list, list(3, 9));
    assert!(matches!(
        &events.kept()[0].event,
        Event::PublicationWithheld { reason: "stale", .. }
    ));
    assert_eq!(events.active_conditions().len(), 1);
    assert!(publisher.publish(&list(3, 11), &[]));
    assert_eq!(
        events.active_conditions(),
        [],
        "publishing a valid list ends the condition"
    );
}

#[test]
fn encodes_a_list_once_per_protocol_for_all_sessions() {
    let encodings = Arc::new(AtomicUsize::new(0));
    let counted = encodings.clone();
    let (publisher, _) = publisher(Codec::with_encoder(move |list, protocol| {
        counted.fetch_add(1, Ordering::Relaxed);
        list_codec::encode(list, protocol)
    }));
    let _subscriptions: Vec<_> = (0..100)
        .map(|n| publisher.subscribe(session(&format!("edge-{n}"), 1)).unwrap())
        .collect();
    assert!(publisher.publish(&list(3, 5), &[]));
    assert!(publisher.publish(&list(3, 5), &[]));
    assert_eq!(encodings.load(Ordering::Relaxed), 2);
    for session in publisher.sessions() {
        assert!(futures::FutureExt::now_or_never(session.requests()).is_some_and(|requests| requests.offer));
    }
}

#[test]
fn a_newer_session_of_a_router_ends_the_older_one() {
    let (publisher, events) = publisher(Codec::default());
    let (older, newer) = (session("edge-1", 1), session("edge-1", 2));
    let first = publisher.subscribe(older.clone()).unwrap();
    let second = publisher.subscribe(newer.clone()).unwrap();
    assert!(older.ending().is_some() && newer.ending().is_none());
    assert_eq!(superseded(&events), 1);
    drop(first);
    assert!(Arc::ptr_eq(&publisher.sessions()[0], &newer), "the newer session stays");
    drop(second);
    assert_eq!((publisher.session_count(), publisher.occupancy.lock().taken()), (0, 0));
}

#[test]
fn reports_no_event_when_the_same_process_reconnects() {
    let (publisher, events) = publisher(Codec::default());
    let older = session("edge-1", 1);
    let _first = publisher.subscribe(older.clone()).unwrap();
    let _second = publisher.subscribe(session("edge-1", 1)).unwrap();
    assert!(older.ending().is_some());
    assert_eq!(superseded(&events), 0);
}

#[test]
fn rejects_sessions_while_full_and_reuses_a_freed_place() {
    let (publisher, _) = publisher(Codec::default());
    let mut subscriptions: Vec<_> = (0..SESSIONS_MAX)
        .map(|_| publisher.subscribe_watcher(None, ProtocolVersion::FLAT).unwrap())
        .collect();
    assert_eq!(
        publisher.subscribe(session("edge-1", 1)).unwrap_err(),
        NotServing::Full { limit: SESSIONS_MAX }
    );
    subscriptions.pop();
    assert!(publisher.subscribe(session("edge-1", 1)).is_ok());
}

#[test]
fn limits_and_releases_the_watches_of_one_router() {
    let (publisher, _) = publisher(Codec::default());
    let [one, other] = ["edge-1", "edge-2"].map(|id| RouterId::new(id).unwrap());
    let mut subscriptions: Vec<_> = (0..WATCHES_PER_ROUTER_MAX)
        .map(|_| publisher.subscribe_watcher(Some(&one), ProtocolVersion::FLAT).unwrap())
        .collect();
    let enough = NotServing::TooManyWatches {
        limit: WATCHES_PER_ROUTER_MAX,
    };
    assert_eq!(
        publisher
            .subscribe_watcher(Some(&one), ProtocolVersion::FLAT)
            .unwrap_err(),
        enough
    );
    assert!(
        publisher.subscribe_watcher(Some(&other), ProtocolVersion::FLAT).is_ok()
            && publisher.subscribe(session("edge-1", 1)).is_ok()
    );
    subscriptions.pop();
    assert!(publisher.subscribe_watcher(Some(&one), ProtocolVersion::FLAT).is_ok());
    drop(subscriptions);
    assert!(
        publisher.occupancy.lock().watches.is_empty(),
        "only routers that watch are tracked"
    );
}

#[test]
fn a_closed_publisher_keeps_its_first_reason() {
    let (publisher, _) = publisher(Codec::default());
    let open = session("edge-2", 1);
    let _subscription = publisher.subscribe(open.clone()).unwrap();
    publisher.close(Farewell::NotMember);
    publisher.drain(FAREWELL_SPREAD);
    assert_eq!([publisher.closing(), open.ending()], [Some(Farewell::NotMember); 2]);
    assert_eq!(
        publisher.subscribe(session("edge-1", 1)).unwrap_err(),
        NotServing::NotMember
    );
}

#[test]
fn limits_and_releases_the_superseded_sessions_of_one_router() {
    let (publisher, _) = publisher(Codec::default());
    let open = || publisher.subscribe(session("edge-1", 1));
    let mut subscriptions: Vec<_> = (0..=LEAVING_PER_ROUTER_MAX).map(|_| open().unwrap()).collect();
    assert!(matches!(open(), Err(NotServing::TooOften { .. })));
    assert!(publisher.subscribe_outdated(session("edge-1", 2)).is_err());
    assert!(publisher.subscribe(session("edge-2", 1)).is_ok());
    subscriptions.remove(0);
    assert!(open().is_ok());
    drop(subscriptions);
    assert!(publisher.occupied() == 0 && publisher.occupancy.lock().leaving_by_router.is_empty());
}

#[test]
fn drain_time_limits_the_spread_of_farewells() {
    let (publisher, _) = publisher(Codec::default());
    let _watchers: Vec<_> = (0..4_000)
        .map(|_| publisher.subscribe_watcher(None, ProtocolVersion::FLAT).unwrap())
        .collect();
    assert_eq!(
        [1, 15].map(|drain_s| publisher.drain(Duration::from_secs(drain_s)).as_secs()),
        [1, 2]
    );
}

#[test]
fn looks_for_routers_ahead_only_after_a_report_or_a_new_list() {
    let (publisher, _) = publisher(Codec::default());
    assert!(publisher.publish(&list(3, 5), &[]));
    let (live, mut held) = (session("edge-1", 1), publisher.newest().unwrap().held().held_version());
    let _subscription = publisher.subscribe(live.clone()).unwrap();
    let mut count_at = |index, reported| {
        (held.version.index, held.digest) = (index, None);
        live.hear(|facts| facts.held = Some(held));
        if reported {
            publisher.note_if_ahead(&live);
        }
        publisher.ahead().0
    };
    let counts = [(7, false), (6, false), (7, false), (7, true)].map(|(index, reported)| count_at(index, reported));
    assert_eq!(counts, [1, 0, 0, 1]);
}

#[test]
fn routers_are_not_ahead_with_a_committed_list_that_waits_for_signatures_here() {
    let (publisher, _) = publisher(Codec::default());
    assert!(publisher.publish(&list(3, 5), &[]));
    let (live, mut held) = (session("edge-1", 1), publisher.newest().unwrap().held().held_version());
    let _subscription = publisher.subscribe(live.clone()).unwrap();
    publisher.committed(&list(3, 6));
    for (index, ahead) in [(7, 0), (8, 1)] {
        (held.version.index, held.digest) = (index, None);
        live.hear(|facts| facts.held = Some(held));
        publisher.note_if_ahead(&live);
        assert_eq!(publisher.ahead().0, ahead);
    }
}

#[test]
fn further_signature_wakes_only_a_router_that_has_refused() {
    let (publisher, _) = publisher(Codec::default());
    let sessions = [session("content", 1), session("refusing", 2)];
    let _subscriptions = sessions.clone().map(|session| publisher.subscribe(session).unwrap());
    sessions[1].hear(|facts| facts.last_refusal = "unendorsed".to_owned());
    let signatures = [1, 2, 3].map(|id| Endorsement {
        controller: ControllerId::new(id).unwrap(),
        scheme: 0x0403,
        signature: vec![1],
        chain: Vec::new(),
    });
    for (case, log_index, signers, expected) in [
        ("the first list", 5, 0, [true, true]),
        ("a higher rank", 5, 2, [true, true]),
        ("a further signature", 5, 3, [false, true]),
        ("a new list", 9, 3, [true, true]),
    ] {
        assert!(publisher.publish(&list(3, log_index), &signatures[..signers]));
        let woken = sessions.each_ref().map(|one| one.requests().now_or_never().is_some());
        assert_eq!(woken, expected, "{case}");
    }
}
