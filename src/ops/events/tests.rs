//! Which events are kept, which conditions are active, and what each event says.

use prometheus_client::encoding::text::encode;

use super::ring::EventRing;
use super::*;
use pilothouse_domain::controller_list::{Epoch, ListVersion};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::state_change::{Changed, MemberChange, StateChange};

/// Explains every event to operators.
const GUIDE: &str = include_str!("../../guide/events.md");

fn superseded(router: usize) -> Event {
    Event::SessionSuperseded { router: format!("edge-{router}") }
}

fn not_saved(message: &str) -> Event {
    Event::NotSaved { message: message.to_owned() }
}

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn one_of_each() -> Vec<Event> {
    let text = str::to_owned;
    vec![
        Event::OfferRefused {
            from: Subject::Controller("2".into()),
            at: text("http://10.0.0.2:7002"),
            reason: "stale",
            message: text("older"),
            hint: text("look at it"),
            late: false,
        },
        Event::FellBack { to: "reserve", message: text("no controller answers") },
        Event::RunningOnSeeds { first: false, message: text("no controller answers") },
        Event::NoControllerReachable { after: at(30), known: 3, held: None },
        Event::FileSetAside {
            path: text("/a/list"),
            kept_as: text("/a/list.rejected-1"),
            message: text("empty"),
        },
        not_saved("full"),
        Event::PublicationWithheld { reason: "empty", message: text("empty") },
        Event::RouterRefused {
            router: text("edge-1"),
            reason: text("stale"),
            message: text("older"),
            late: false,
        },
        superseded(1),
        Event::EnrolmentRefused {
            router: text("edge-1"),
            reason: "used",
            message: text("used"),
            hint: "make another",
        },
        Event::StateDiffers { controller: ControllerId::new(3).unwrap(), index: 9 },
        Event::UpgradeBlocked { level: FeatureLevel::ONE, message: text("3 is away"), hint: "start it" },
        Event::Removed,
        Event::CertificateReplaced { principal: text("spiffe://x/router/edge-1") },
        Event::CertificateUnusable { message: text("no key") },
        Event::CertificateExpires { certificate: "certificate", within: text("within a day"), over: false },
        Event::ControllerReturned { controller: ControllerId::new(3).unwrap(), version: text("2.7") },
        Event::NotListening { at: text("http://127.0.0.1:7080"), message: text("in use") },
        Event::TaskPanicked { task: "renewal", message: text("index out of bounds") },
        Event::NotRenewed { urgent: false, message: text("no controller is known") },
        Event::OutputStale { output: "on_change", message: text("the command ended with 1") },
        Event::BackupFailed { message: text("the disk is full") },
        Event::Recovered { before: text("1.90"), version: text("2.7") },
        Event::TrustReset { before: text("1.90"), version: text("1.7"), from: Subject::Controller(text("2")) },
    ]
    .into_iter()
    .chain(one_finding_of_each())
    .chain(one_cluster_event_of_each())
    .collect()
}

fn one_cluster_event_of_each() -> Vec<Event> {
    let controller = ControllerId::new(4).unwrap();
    let changed = |what| Event::from(StateChange { index: 57, what });
    let member = |how| changed(Changed::Member { controller, name: "controller-4".parse().unwrap(), how });
    vec![
        Event::LeaderChanged { leader: controller, before: ControllerId::new(1), term: 7 },
        member(MemberChange::Added),
        member(MemberChange::Promoted),
        member(MemberChange::Demoted),
        member(MemberChange::Removed),
        member(MemberChange::Readdressed { at: "peer http://10.0.4.1:7001".into() }),
        changed(Changed::Level(FeatureLevel::THREE)),
        Event::ListPublished { version: ListVersion { epoch: Epoch::FIRST, index: 58 }, routers: 12, behind: 0 },
    ]
}

fn one_finding_of_each() -> Vec<Event> {
    let controller = ControllerId::new(3).unwrap();
    let text = str::to_owned;
    vec![
        Event::DiskSlow { sync_ms: 150, allowed_ms: 50 },
        Event::DiskHangs,
        Event::DiskFull { controller, free_mib: 90, needed_mib: 128 },
        Event::MemberWentBack { controller },
        Event::MemberTwice { controller },
        Event::ClusterWentBack { leader: controller },
        Event::LinkSlow { controller, round_trip_ms: 130, allowed_ms: 33 },
        Event::TimingDiffers { controller, theirs: text("heartbeat 500 ms"), own: text("heartbeat 100 ms") },
        Event::ClockOff { controller, by_s: -90 },
        Event::TimeAhead { by_s: 7_200 },
        Event::DescriptorsShort { open: 950, limit: 1_024 },
        Event::RoutersAhead { routers: 12, highest: text("1.90"), committed: text("1.57") },
        Event::EpochsDiffer { controller, at: text("a"), theirs: Some(2), own: 1 },
        Event::AddressDiffers { controller, listed: text("a"), own: text("b"), command: text("c") },
        Event::AddressSilent { controller, addresses: text("a") },
        Event::BacklogShort { limit: 128 },
        Event::RouterRegistered { router: text("edge-1"), others: 2 },
        Event::RoutersLost { routers: 1, examples: text("edge-1") },
        Event::BackupOld { age_s: 200, every_s: 60 },
        Event::LimitNear { what: "sessions", used: 8, limit: 10, hint: "add a learner" },
        Event::CapacityShort { sessions: 30, capacity: 20 },
        Event::NoLeader { by: controller, silent: Vec::new() },
        Event::QuorumLost { silent: vec![controller] },
        Event::MemberDown { controller, urgent: true },
        Event::MemberBehind { controller, receives: false },
        Event::DiskLow { controller, free_mib: 400 },
    ]
}

#[test]
fn every_event_has_a_unique_kind_a_message_a_hint_and_few_facts() {
    let events = one_of_each();
    let mut kinds: Vec<_> = events.iter().map(Event::kind).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, Kind::VARIANTS);
    for event in events {
        // Names are stable, so this fails for a new name of an old kind, too.
        assert!(GUIDE.contains(&format!("`{}`", event.code())), "the guide lacks {}", event.code());
        assert!(!event.hint().is_empty() && !event.to_string().is_empty(), "{event:?}");
        assert!(!event.subject().to_string().is_empty(), "{event:?}");
        assert!(event.facts().len() <= FACTS_MAX, "{event:?}");
    }
}

#[test]
fn severity_of_a_refusal_depends_on_its_reason() {
    let refused = |reason, late| {
        let (from, at) = (Subject::Controller("2".into()), "http://10.0.0.2:7002".into());
        Event::OfferRefused { from, at, reason, message: String::new(), hint: "look".into(), late }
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
    let event = one_cluster_event_of_each().remove(1);
    let recorded =
        |number, event: &Event| NumberedEvent { number, at: at(number), phase: Phase::Occurred, event: event.clone() };
    let record = [(1, 7, "controller 1"), (90, 8, "controller 2")]
        .map(|(number, instance, source)| EventRecord::of(&recorded(number, &event), instance, source));
    let names = record.each_ref().map(|record| (record.source.as_str(), record.instance, record.number));
    assert_eq!(names[0], names[1]);
    assert_eq!((names[0].0, names[0].2, record[0].subject.as_str()), (CLUSTER, 57, "controller 4"));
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
    assert_eq!((lasting.len(), lasting[0].at, &lasting[0].event), (1, at(1), &not_saved("read only")));
    assert_eq!(ring.count_active(Kind::NotSaved), 1);

    assert_eq!(ring.resolve(Kind::FellBack, &Subject::Itself, at(4)), None);
    assert_eq!(ring.resolve(Kind::NotSaved, &Subject::Router("edge-1".into()), at(4)), None);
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
    let slow =
        |round_trip_ms| Event::LinkSlow { controller: ControllerId::new(3).unwrap(), round_trip_ms, allowed_ms: 50 };
    assert_eq!(ring.raise(slow(130), at(1)), Some(1));
    assert_eq!((ring.raise(slow(131), at(2)), ring.raise(slow(90), at(3))), (None, None));
    let differs = |theirs: &str| {
        let (controller, own) = (ControllerId::new(3).unwrap(), "heartbeat 100 ms".to_owned());
        Event::TimingDiffers { controller, theirs: theirs.to_owned(), own }
    };
    assert_eq!(ring.raise(differs("heartbeat 500 ms"), at(4)), Some(2));
    assert_eq!(ring.raise(differs("heartbeat 600 ms"), at(5)), Some(3), "the setting was changed");
}

#[test]
fn events_without_duration_are_kept_each_time() {
    let mut ring = EventRing::default();
    assert_eq!(ring.raise(superseded(1), at(1)), Some(1));
    assert_eq!(ring.raise(superseded(1), at(2)), Some(2));
    assert!(ring.active_conditions().is_empty());
    assert_eq!(ring.resolve(Kind::SessionSuperseded, &Subject::Router("edge-1".into()), at(3)), None);
    assert!(ring.after(0).events.iter().all(|kept| kept.phase == Phase::Occurred));
}

#[test]
fn frequent_events_displace_only_their_own_kind() {
    let mut ring = EventRing::default();
    let at = Duration::from_secs(1);
    ring.raise(Event::SessionSuperseded { router: "edge-1".into() }, at);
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
    assert_eq!((all.events.len(), all.dropped as usize), (EVENTS_KEPT_MAX, EVENTS_KEPT_MAX + 1));
    assert!(matches!(all.events[0].event, Event::SessionSuperseded { .. }));
    let newest = 2 * EVENTS_KEPT_MAX as u64 + 1;
    assert_eq!(all.events.last().map(|kept| kept.number), Some(newest), "the oldest of the same kind went");
    assert_eq!(ring.after(newest - 1).dropped, 0);
}

#[test]
fn the_ring_keeps_the_newest_events_and_counts_the_dropped() {
    let mut ring = EventRing::default();
    for number in 0..EVENTS_KEPT_MAX + 3 {
        ring.raise(superseded(number), at(1));
    }
    let all = ring.after(0);
    assert_eq!((all.events.len(), all.dropped, all.events[0].number), (EVENTS_KEPT_MAX, 3, 4));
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
    let expires =
        |certificate, within| Event::CertificateExpires { certificate, within: str::to_owned(within), over: false };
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
        ring.resolve(Kind::CertificateExpires, &Subject::Certificate("certificate-0".into()), at(3))
            .is_some()
    );
}

#[test]
fn counts_events_and_notifies_subscribers() {
    let mut registry = Registry::default();
    let events = Events::new(&mut registry);
    let newest = events.newest();
    assert_eq!((*newest.borrow(), events.instance() == Events::default().instance()), (0, false));
    events.raise(not_saved("full"));
    events.raise(not_saved("full"));
    assert_eq!(*newest.borrow(), 1);
    let metrics = || {
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text
    };
    assert!(metrics().contains("pilothouse_events_total{kind=\"not_saved\"} 2"), "{}", metrics());
    assert!(metrics().contains("pilothouse_events_lasting{kind=\"not_saved\"} 1"), "{}", metrics());
    events.resolve(Kind::NotSaved, &Subject::Itself);
    events.resolve(Kind::NotSaved, &Subject::Itself);
    assert_eq!(*newest.borrow(), 2);
    assert!(metrics().contains("pilothouse_events_lasting{kind=\"not_saved\"} 0"), "{}", metrics());
    assert_eq!((events.kept().len(), events.after(1).events.len(), events.active_conditions().len()), (2, 1, 0));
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
    assert_eq!(["session_superseded", "token_unknown"].map(|key| events.log_throttle.allow(key)), [None, None]);
    assert_eq!(events.kept().len(), 6);
}
