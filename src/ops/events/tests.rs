//! Which events are kept, which conditions are active, and what each event says.

mod samples;
mod texts;

use prometheus_client::encoding::text::encode;

use self::samples::{cluster_events, one_of_each};
use super::ring::EventRing;
use super::*;
use pilothouse_domain::ids::ControllerId;

fn superseded(router: usize) -> Event {
    Event::SessionSuperseded {
        router: format!("edge-{router}"),
    }
}

fn not_saved(message: &str) -> Event {
    Event::NotSaved {
        message: message.to_owned(),
    }
}

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn every_event_has_a_unique_kind_a_message_a_hint_and_few_facts() {
    let events = one_of_each();
    let mut kinds: Vec<_> = events.iter().map(Event::kind).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, Kind::VARIANTS);
    for event in events {
        assert!(!event.hint().is_empty() && !event.to_string().is_empty(), "{event:?}");
        assert!(!event.subject().to_string().is_empty(), "{event:?}");
        assert!(event.facts().len() <= FACTS_MAX, "{event:?}");
    }
}

#[test]
fn an_event_that_names_a_controller_or_a_router_is_about_it() {
    for event in one_of_each() {
        for (name, id) in event.facts() {
            match name {
                "controller" => assert_eq!(event.subject(), Subject::Controller(id), "{event:?}"),
                "router" => assert_eq!(event.subject(), Subject::Router(id), "{event:?}"),
                _ => {}
            }
        }
    }
}

#[test]
fn reference_has_every_kind() {
    use super::kinds::{Nature, Reporter};
    let mut page = "# Kinds of events\n\n\
                    [Events and alerts](events.md) explains how to get events.\n\n\
                    <!-- Generated from src/ops/events/declarations. -->\n"
        .to_owned();
    for (reporters, title) in [
        (&[Reporter::Router][..], "Routers"),
        (&[Reporter::Both], "Routers and controllers"),
        (&[Reporter::Controller], "Controllers"),
        (&[Reporter::Leader], "The leader"),
        (&[Reporter::Cluster, Reporter::Overview], "The cluster"),
    ] {
        page += &format!("\n## {title}\n\n| kind | severity | condition | meaning |\n|---|---|---|---|\n");
        for kind in Kind::VARIANTS
            .iter()
            .filter(|kind| reporters.contains(&kind.row().reporter))
        {
            let (name, row) = (kind.as_str(), kind.row());
            let lasts = if row.nature == Nature::Once { "no" } else { "yes" };
            page += &format!("| `{name}` | {} | {lasts} |{} |\n", row.severity.as_str(), row.meaning);
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../guide/event-kinds.md");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "run this test with BLESS=1"
    );
}

#[test]
fn severity_of_a_refusal_depends_on_its_reason() {
    let refused = |reason, late| {
        let (from, at) = (Subject::Controller("2".into()), "http://10.0.0.2:7002".into());
        Event::OfferRefused {
            from,
            at,
            reason,
            message: String::new(),
            hint: "look".into(),
            late,
        }
    };
    assert_eq!(refused("stale", true).severity(), Severity::Info);
    assert_eq!(refused("stale", false).severity(), Severity::Warning);
    assert_eq!(refused("conflict", false).severity(), Severity::Error);
    assert_eq!(refused("stale", false).hint(), "look");
    assert!(refused("stale", true).hint().starts_with("no action"));
    let record = |reason: &str, late| Event::RouterRefused {
        router: "edge-1".into(),
        reason: reason.into(),
        message: String::new(),
        late,
    };
    assert_eq!(record("stale", true).severity(), Severity::Info);
    assert_eq!(record("stale", false).severity(), Severity::Warning);
    assert_eq!(record("recovery_conflict", false).severity(), Severity::Error);
}

#[test]
fn a_cluster_event_has_the_same_id_on_every_controller() {
    let event = cluster_events().remove(1);
    let recorded = |number, event: &Event| NumberedEvent {
        number,
        at: at(number),
        phase: Phase::Occurred,
        event: event.clone(),
    };
    let record = [(1, 7, "controller 1"), (90, 8, "controller 2")]
        .map(|(number, instance, source)| EventRecord::of(&recorded(number, &event), instance, source));
    let names = record
        .each_ref()
        .map(|record| (record.source.as_str(), record.instance, record.number));
    assert_eq!(names[0], names[1]);
    assert_eq!(
        (names[0].0, names[0].2, record[0].subject.as_str()),
        (CLUSTER, 57, "controller 4")
    );
    let own = EventRecord::of(&recorded(3, &not_saved("full")), 7, "controller 1");
    assert_eq!((own.source.as_str(), own.instance, own.number), ("controller 1", 7, 3));
}

#[test]
fn keeps_the_start_each_change_and_the_end_of_a_condition() {
    let mut ring = EventRing::default();
    assert_eq!(ring.raise(not_saved("full"), at(1)), Some(1));
    assert_eq!(ring.raise(not_saved("full"), at(2)), None);
    assert_eq!(ring.raise(not_saved("read only"), at(3)), Some(2));
    let lasting = ring.active_conditions();
    assert_eq!(
        (lasting.len(), lasting[0].at, &lasting[0].event),
        (1, at(1), &not_saved("read only"))
    );
    assert_eq!(ring.count_active(Kind::NotSaved), 1);

    assert_eq!(ring.resolve(Kind::FellBack, &Subject::Itself, at(4)), None);
    assert_eq!(
        ring.resolve(Kind::NotSaved, &Subject::Router("edge-1".into()), at(4)),
        None
    );
    assert_eq!(ring.resolve(Kind::NotSaved, &Subject::Itself, at(4)).unwrap().number, 3);
    assert_eq!(ring.resolve(Kind::NotSaved, &Subject::Itself, at(5)), None);
    assert!(ring.active_conditions().is_empty());
    let phases: Vec<_> = ring.after(0).events.iter().map(|kept| kept.phase).collect();
    assert_eq!(phases, [Phase::Started, Phase::Started, Phase::Resolved]);
    // It may begin again.
    assert_eq!(ring.raise(not_saved("read only"), at(6)), Some(4));
    assert_eq!(ring.active_conditions()[0].at, at(6));
}

#[test]
fn changed_measurements_alone_cause_no_event() {
    let mut ring = EventRing::default();
    let slow = |round_trip_ms| Event::LinkSlow {
        controller: ControllerId::new(3).unwrap(),
        round_trip_ms,
        allowed_ms: 50,
    };
    assert_eq!(ring.raise(slow(130), at(1)), Some(1));
    assert_eq!(
        (ring.raise(slow(131), at(2)), ring.raise(slow(90), at(3))),
        (None, None)
    );
    let differs = |theirs: &str| {
        let (controller, own) = (ControllerId::new(3).unwrap(), "heartbeat 100 ms".to_owned());
        Event::TimingDiffers {
            controller,
            theirs: theirs.to_owned(),
            own,
        }
    };
    assert_eq!(ring.raise(differs("heartbeat 500 ms"), at(4)), Some(2));
    assert_eq!(
        ring.raise(differs("heartbeat 600 ms"), at(5)),
        Some(3),
        "the setting was changed"
    );
}

#[test]
fn active_condition_has_the_newest_measurement() {
    let events = Events::default();
    let disk_low = |free_mib| Event::DiskLow {
        controller: "1".parse().unwrap(),
        free_mib,
        free_inodes: None,
    };
    events.raise(disk_low(511));
    events.raise(disk_low(3));
    assert_eq!(events.active_conditions()[0].event, disk_low(3));
    assert_eq!(
        Vec::from_iter(events.kept().into_iter().map(|kept| kept.event)),
        [disk_low(511)]
    );
}

#[test]
fn events_without_duration_are_kept_each_time() {
    let mut ring = EventRing::default();
    assert_eq!(ring.raise(superseded(1), at(1)), Some(1));
    assert_eq!(ring.raise(superseded(1), at(2)), Some(2));
    assert!(ring.active_conditions().is_empty());
    assert_eq!(
        ring.resolve(Kind::SessionSuperseded, &Subject::Router("edge-1".into()), at(3)),
        None
    );
    assert!(ring.after(0).events.iter().all(|kept| kept.phase == Phase::Occurred));
}

#[test]
fn frequent_events_displace_only_their_own_kind() {
    let mut ring = EventRing::default();
    let at = Duration::from_secs(1);
    ring.raise(
        Event::SessionSuperseded {
            router: "edge-1".into(),
        },
        at,
    );
    let guessed = |number: usize| Event::EnrolmentRefused {
        router: format!("edge-{number}"),
        reason: "token_unknown",
        message: "unknown".into(),
        hint: "ask for one",
    };
    for number in 0..2 * EVENTS_KEPT_MAX {
        ring.raise(guessed(number), at);
    }
    let all = ring.after(0);
    assert_eq!(
        (all.events.len(), all.dropped as usize),
        (EVENTS_KEPT_MAX, EVENTS_KEPT_MAX + 1)
    );
    assert!(matches!(all.events[0].event, Event::SessionSuperseded { .. }));
    let newest = 2 * EVENTS_KEPT_MAX as u64 + 1;
    assert_eq!(
        all.events.last().map(|kept| kept.number),
        Some(newest),
        "the oldest of the same kind went"
    );
    assert_eq!(ring.after(newest - 1).dropped, 0);
}

#[test]
fn the_ring_keeps_the_newest_events_and_counts_the_dropped() {
    let mut ring = EventRing::default();
    for number in 0..EVENTS_KEPT_MAX + 3 {
        ring.raise(superseded(number), at(1));
    }
    let all = ring.after(0);
    assert_eq!(
        (all.events.len(), all.dropped, all.events[0].number),
        (EVENTS_KEPT_MAX, 3, 4)
    );
    let some = ring.after(2);
    assert_eq!((some.events.len(), some.dropped), (EVENTS_KEPT_MAX, 1));
    let rest = ring.after(EVENTS_KEPT_MAX as u64 + 1);
    assert_eq!((rest.events.len(), rest.dropped), (2, 0));
    // A number from an earlier start of the process, which had raised more events.
    assert_eq!(ring.after(1_000_000), Page::default());
}

#[test]
fn limits_active_conditions_but_keeps_all_as_events() {
    let mut ring = EventRing::default();
    let expires = |certificate, within| Event::CertificateExpires {
        certificate,
        within: str::to_owned(within),
        over: false,
    };
    for number in 0..=ACTIVE_CONDITIONS_MAX {
        let name: &'static str = format!("certificate-{number}").leak();
        assert!(ring.raise(expires(name, "soon"), at(1)).is_some());
    }
    assert_eq!(ring.active_conditions().len(), ACTIVE_CONDITIONS_MAX);
    assert_eq!(ring.after(0).events.len(), ACTIVE_CONDITIONS_MAX + 1);
    // Active conditions can still change and end.
    assert!(ring.raise(expires("certificate-0", "now"), at(2)).is_some());
    assert_eq!(ring.active_conditions().len(), ACTIVE_CONDITIONS_MAX);
    assert!(
        ring.resolve(
            Kind::CertificateExpires,
            &Subject::Certificate("certificate-0".into()),
            at(3)
        )
        .is_some()
    );
}

#[test]
fn counts_events_and_notifies_subscribers() {
    let mut registry = Registry::default();
    let events = Events::new(&mut registry);
    let newest = events.newest();
    assert_eq!(
        (*newest.borrow(), events.instance() == Events::default().instance()),
        (0, false)
    );
    events.raise(not_saved("full"));
    events.raise(not_saved("full"));
    assert_eq!(*newest.borrow(), 1);
    let metrics = || {
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text
    };
    assert!(
        metrics().contains("pilothouse_events_total{kind=\"not_saved\"} 2"),
        "{}",
        metrics()
    );
    assert!(
        metrics().contains("pilothouse_events_lasting{kind=\"not_saved\"} 1"),
        "{}",
        metrics()
    );
    events.resolve(Kind::NotSaved, &Subject::Itself);
    events.resolve(Kind::NotSaved, &Subject::Itself);
    assert_eq!(*newest.borrow(), 2);
    assert!(
        metrics().contains("pilothouse_events_lasting{kind=\"not_saved\"} 0"),
        "{}",
        metrics()
    );
    assert_eq!(
        (
            events.kept().len(),
            events.after(1).events.len(),
            events.active_conditions().len()
        ),
        (2, 1, 0)
    );
}

#[test]
fn throttles_the_log_lines_of_events_that_clients_cause() {
    let events = Events::default();
    for router in 0..3 {
        events.raise(superseded(router));
        events.raise(Event::EnrolmentRefused {
            router: router.to_string(),
            reason: "token_unknown",
            message: String::new(),
            hint: "",
        });
    }
    assert_eq!(
        ["session_superseded", "token_unknown"].map(|key| events.log_throttle.allow(key)),
        [None, None]
    );
    assert_eq!(events.kept().len(), 6);
}
