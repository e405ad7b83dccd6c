//! Tests of the keeper with a real data directory: its responses, what it saves, and how it reports refusals.

use std::io::Write;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::*;
use crate::candidates::{Candidate, Tier};
use crate::fixtures::{CLUSTER, FailingDisk, HangingDisk, id, list_of, update};
use crate::list_store::{FloorPolicy, HostDisk};
use crate::metrics::Metrics;
use crate::session_registry::{ControllerIdentity, Reservation};
use crate::sessions::nack;
use crate::status::AgentStatus;
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_ops::events::{Events, Kind, Severity};

struct Fixture {
    keeper: Keeper,
    handle: KeeperHandle,
    telemetry: Telemetry,
    published: PublishedState,
    registry: Registry,
}

fn kept(dir: &std::path::Path, disk: Arc<dyn Disk>) -> Fixture {
    kept_after(PublishedState::default(), dir, disk)
}

/// A keeper that continues after another one in the same process.
fn kept_after(published: PublishedState, dir: &std::path::Path, disk: Arc<dyn Disk>) -> Fixture {
    let mut registry = Registry::default();
    let events = Events::new(&mut registry);
    let metrics = Metrics::new(&mut registry);
    let telemetry = Telemetry::new(events, metrics, AgentStatus::blank(RouterId::new("edge-1").unwrap()));
    let (keeper, handle) = Keeper::new(
        ListStore::open_or_read(dir, disk.clone()).unwrap(),
        vec!["http://192.0.2.1:7002".parse().unwrap()],
        disk,
        published.clone(),
        telemetry.clone(),
        (SessionRegistry::new(telemetry.clone()), Verifier::default()),
        Arc::new(|| 0),
    );
    Fixture { keeper, handle, telemetry, published, registry }
}

fn from(controller: u64) -> SessionPeer {
    SessionPeer {
        id: Some(id(controller)),
        cluster: Some(ClusterId::from_u128(CLUSTER)),
        endpoint: format!("http://10.0.0.{controller}:7002").parse().unwrap(),
        protocol: ProtocolVersion::STRUCTURED,
    }
}

async fn offered(kept: &mut Fixture, update: ListUpdate) -> Answer {
    kept.keeper.judge(update, from(1)).await
}

fn lasting(kept: &Fixture) -> Vec<Kind> {
    kept.telemetry
        .events
        .active_conditions()
        .iter()
        .map(|lasting| lasting.event.kind())
        .collect()
}

fn held_version(kept: &Fixture) -> Option<String> {
    kept.published.lists.borrow().as_ref().map(|held| held.list.version().to_string())
}

#[tokio::test]
async fn saves_an_adopted_list_before_acknowledging_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    let list = list_of(CLUSTER, 5, &[1, 2, 3]);
    let answer = offered(&mut first, update(&list)).await;
    assert!(matches!(answer, Answer::Ack { version: Some(version), .. } if version == list.version()), "{answer:?}");
    drop(first);
    let second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&second), Some(list.version().to_string()));
    assert_eq!(second.telemetry.status().borrow().source, Source::Newest);
}

/// Collects the log of a test.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn reports_every_refusal_in_log_event_metric_status_and_nack() {
    let dir = tempfile::tempdir().unwrap();
    let kept = kept(dir.path(), Arc::new(HostDisk));
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
    let refusals = pilothouse_domain::fixtures::offer_refusals();
    // With a single subscriber, tracing disables a line for good if a thread of another test reaches it first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    tracing::subscriber::with_default(subscriber, || {
        refusals
            .iter()
            .for_each(|refusal| assert!(!kept.keeper.refuse(&from(4), refusal), "not late"));
    });
    let log = String::from_utf8(lines.0.lock().clone()).unwrap();
    let mut metrics = String::new();
    encode(&mut metrics, &kept.registry).unwrap();
    let events = kept.telemetry.events.kept();
    for refusal in &refusals {
        let (code, message, hint) = (refusal.code(), refusal.to_string(), refusal.hint());
        assert!(!hint.is_empty(), "{code} has no hint");
        let line = log
            .lines()
            .find(|line| line.contains(&message))
            .unwrap_or_else(|| panic!("{code} is not in the log"));
        let lies = ["unendorsed", "retires_offerer", "too_far_ahead", "too_often"].contains(&code);
        let level = if lies || code.contains("conflict") { "ERROR" } else { "WARN" };
        assert!(line.contains(level) && line.contains("controller 4"), "{line}");
        assert!(
            metrics.contains(&format!("pilothouse_router_offers_refused_total{{reason=\"{code}\"}}")),
            "{code}: {metrics}"
        );
        assert!(
            events.iter().any(|one| match &one.event {
                Event::OfferRefused { reason, hint: raised, .. } => *reason == code && *raised == hint,
                _ => false,
            }),
            "{code} is no event"
        );
        assert!(kept.telemetry.status().borrow().offers.refused.contains_key(code), "{code} is not in the status");
        let said = nack(7, refusal);
        assert_eq!((said.nonce, said.reason.as_str()), (7, code), "the controller gets the reason");
        assert_eq!((said.message, said.hint), (message, hint), "{code}: the same text as in the log");
    }
}

#[tokio::test]
async fn trust_reset_forgets_nothing_unless_its_list_is_adopted() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    kept.keeper.trust_resets = true;
    let (held, older) = (update(&list_of(CLUSTER, 5, &[1, 2, 3])), update(&list_of(CLUSTER, 4, &[1, 2, 3])));
    let reset = |update: &ListUpdate| ListUpdate { reset_trust: true, ..update.clone() };
    let foreign = reset(&update(&list_of(CLUSTER + 1, 9, &[1, 2, 3])));
    for (offer, adopted) in [(held, true), (foreign, false), (older.clone(), false), (reset(&older), true)] {
        assert_eq!(matches!(offered(&mut kept, offer).await, Answer::Ack { .. }), adopted);
    }
}

// With paused time, a slow disk does not change the rate of the offers.
#[tokio::test(start_paused = true)]
async fn limits_how_often_a_controller_replaces_unsigned_lists() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    // Allow for more than the burst, because saving takes time.
    for log_index in 5..5 + 2 * u64::from(judging::UNSIGNED_ADOPTIONS.burst) {
        let answer = offered(&mut kept, update(&list_of(CLUSTER, log_index, &[1, 2, 3]))).await;
        if let Answer::Nack { refusal, .. } = answer {
            assert_eq!(refusal.code(), "too_often");
            return;
        }
    }
    panic!("none was refused");
}

#[tokio::test]
async fn reports_a_full_disk_and_saves_the_list_later() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FailingDisk::after(0);
    let mut kept = kept(dir.path(), disk.clone());
    let list = list_of(CLUSTER, 5, &[1, 2, 3]);
    let answer = offered(&mut kept, update(&list)).await;
    assert!(matches!(answer, Answer::Ack { .. }));
    assert_eq!(held_version(&kept), Some(list.version().to_string()), "it is used nevertheless");
    assert!(!kept.telemetry.status().borrow().saved);
    assert!(kept.telemetry.events.kept().iter().any(|one| matches!(one.event, Event::NotSaved { .. })));

    assert_eq!(lasting(&kept), [Kind::NotSaved]);

    disk.repair();
    assert!(disk.left() > 0);
    kept.keeper.save().await;
    assert!(kept.telemetry.status().borrow().saved);
    assert_eq!(lasting(&kept), [], "the condition is resolved");
    drop(kept);
    assert_eq!(held_version(&super::tests::kept(dir.path(), Arc::new(HostDisk))), Some(list.version().to_string()));
}

#[tokio::test]
async fn reserve_is_kept_until_a_member_of_the_newest_list_responds() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut kept, update(&list_of(CLUSTER, 9, &[1, 3, 4, 8]))).await;
    let reserved: Vec<_> = kept.keeper.state.reserve.iter().map(|reserved| reserved.id.get()).collect();
    assert_eq!(reserved, [1, 2, 3], "the newest list retires 2 but is not confirmed yet");
    kept.keeper
        .handle(Request::Heard(SessionPeer { endpoint: "http://192.0.2.77:7002".parse().unwrap(), ..from(8) }))
        .await;
    assert_eq!(kept.keeper.state.reserve.len(), 3, "not at its listed address");
    kept.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(kept.keeper.state.reserve.len(), 3, "the sender cannot confirm its own list");
    assert!(!kept.keeper.state.known().is_shunned(id(2)));
    kept.keeper.handle(Request::Heard(from(8))).await;
    assert!(kept.keeper.state.reserve.is_empty());
    assert!(kept.keeper.state.known().is_shunned(id(2)), "another member confirmed the list");
}

#[tokio::test]
async fn resolves_fallback_conditions_once_the_newest_list_is_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(lasting(&first), [Kind::RunningOnSeeds]);
    assert_eq!(first.telemetry.events.kept()[0].event.severity(), Severity::Info, "normal at the first start");
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    assert_eq!(lasting(&first), [], "a list was adopted");
    let newest = list_of(CLUSTER, 9, &[1, 2, 3]);
    offered(&mut first, update(&newest)).await;
    drop(first);

    std::fs::write(dir.path().join("list.current"), b"junk").unwrap();
    let mut second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(lasting(&second), [Kind::FellBack]);
    second.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(lasting(&second), [Kind::FellBack], "a member responds, but the newest list is still missing");
    offered(&mut second, update(&newest)).await;
    assert_eq!(lasting(&second), [], "the newest list is held again");

    let fall_back = |kept: &Fixture| {
        kept.telemetry
            .events
            .raise(Event::FellBack { to: "reserve", message: "no response".into() });
    };
    fall_back(&second);
    let stranger = SessionPeer { cluster: Some(ClusterId::from_u128(CLUSTER + 1)), ..from(1) };
    second.keeper.handle(Request::Heard(stranger)).await;
    second.keeper.handle(Request::Heard(from(8))).await;
    second.keeper.judge(update(&newest), from(8)).await;
    assert_eq!(lasting(&second), [Kind::FellBack], "unlisted controllers confirm nothing");
    second.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(lasting(&second), [], "a member responds");
    fall_back(&second);
    offered(&mut second, update(&newest)).await;
    assert_eq!(lasting(&second), [], "a member offers what is held");
}

#[tokio::test]
async fn refuses_an_offer_that_was_just_overtaken_without_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    let (older, newer) = (update(&list_of(CLUSTER, 5, &[1, 2, 3])), update(&list_of(CLUSTER, 9, &[1, 2, 3])));
    offered(&mut first, newer.clone()).await;
    let answer = offered(&mut first, older.clone()).await;
    assert!(matches!(&answer, Answer::Nack { refusal, late: true } if refusal.code() == "stale"), "{answer:?}");
    assert_eq!(first.telemetry.status().borrow().offers.refused["stale"], 1, "it is counted");
    let last = |kept: &Fixture| kept.telemetry.events.kept().last().unwrap().event.clone();
    assert!(matches!(last(&first), Event::OfferRefused { late: true, .. }));
    assert_eq!(last(&first).severity(), Severity::Info);
    drop(first);

    // After a restart there was no recent adoption, so a late offer is unusual.
    let mut second = kept(dir.path(), Arc::new(HostDisk));
    let answer = offered(&mut second, older).await;
    assert!(matches!(&answer, Answer::Nack { late: false, .. }), "{answer:?}");
    assert_eq!(last(&second).severity(), Severity::Warning);
}

#[tokio::test]
async fn restarted_keeper_resumes_from_the_list_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FailingDisk::after(usize::MAX);
    let mut first = kept(dir.path(), disk.clone());
    let (older, newer) = (list_of(CLUSTER, 5, &[1, 2, 3]), list_of(CLUSTER, 9, &[1, 2, 3]));
    offered(&mut first, update(&older)).await;
    disk.fill();
    offered(&mut first, update(&newer)).await;
    let published = first.published.clone();
    drop(first);

    let mut lists = published.lists.subscribe();
    lists.mark_unchanged();
    let mut second = kept_after(published, dir.path(), disk.clone());
    assert!(!lists.has_changed().unwrap(), "subscribers see no older list");
    assert_eq!(held_version(&second), Some(newer.version().to_string()));
    assert!(!second.telemetry.status().borrow().saved, "it is only in memory");
    let answer = offered(&mut second, update(&older)).await;
    assert!(matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "stale"), "{answer:?}");
    assert!(second.keeper.unsaved.is_some(), "another save is scheduled");
    disk.repair();
    second.keeper.save().await;
    drop(second);
    assert_eq!(held_version(&kept(dir.path(), Arc::new(HostDisk))), Some(newer.version().to_string()));
}

#[tokio::test]
async fn restarted_keeper_ignores_memory_of_a_former_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    let published = first.published.clone();
    drop(first);
    crate::list_store::trust(dir.path(), ClusterId::from_u128(CLUSTER + 1), FloorPolicy::Kept).unwrap();
    let second = kept_after(published, dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&second), None);
}

#[tokio::test]
async fn controller_of_another_cluster_is_not_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut kept, update(&list_of(CLUSTER, 9, &[1, 3, 8]))).await;
    let foreign = SessionPeer { cluster: Some(ClusterId::from_u128(CLUSTER + 1)), ..from(8) };
    kept.keeper.handle(Request::Heard(foreign.clone())).await;
    assert!(!kept.keeper.state.reserve.is_empty(), "it does not confirm the newest list");

    let reservation = claimed(&kept, 1, Tier::Seeds);
    reservation.answered(ControllerIdentity { id: Some(id(1)), cluster: foreign.cluster, foreign: true });
    let next = update(&list_of(CLUSTER, 12, &[1, 3, 9]));
    let answer = kept.keeper.judge(next.clone(), from(9)).await;
    assert!(matches!(answer, Answer::Ack { .. }), "no member responds: {answer:?}");

    let member = claimed(&kept, 3, Tier::Held);
    let cluster = Some(ClusterId::from_u128(CLUSTER));
    member.answered(ControllerIdentity { id: Some(id(3)), cluster, foreign: false });
    let answer = kept
        .keeper
        .judge(update(&list_of(CLUSTER, 13, &[1, 3, 9])), SessionPeer { ..foreign })
        .await;
    assert!(matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "outsider"), "{answer:?}");
}

fn claimed(kept: &Fixture, controller: u64, tier: Tier) -> Reservation {
    let endpoint = from(controller).endpoint;
    kept.keeper
        .registry
        .reserve(&Candidate { endpoint, controller: Some(id(controller)), tier })
        .unwrap()
}

#[tokio::test]
async fn member_being_dialled_counts_as_responding_until_a_dial_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    let next = update(&list_of(CLUSTER, 9, &[1, 2, 3]));
    let dialing = claimed(&kept, 1, Tier::Held);
    let answer = kept.keeper.judge(next.clone(), from(9)).await;
    assert!(matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "outsider"), "{answer:?}");
    kept.keeper.registry.mark_unreachable(dialing.endpoint());
    drop(dialing);
    let _again = claimed(&kept, 1, Tier::Held);
    let answer = kept.keeper.judge(next, from(9)).await;
    assert!(matches!(answer, Answer::Ack { .. }), "a dead list must not block others: {answer:?}");
}

#[tokio::test]
async fn member_of_the_previous_list_does_not_clear_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut first, update(&list_of(CLUSTER, 9, &[1, 2, 3, 4]))).await;
    drop(first);
    std::fs::write(dir.path().join("list.current"), b"").unwrap();
    let mut second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(second.keeper.state.source, Source::Previous);
    assert!(!second.keeper.state.reserve.is_empty());
    second.keeper.handle(Request::Heard(from(1))).await;
    assert!(!second.keeper.state.reserve.is_empty(), "the newest list is not confirmed");
}

#[tokio::test]
async fn liveness_probe_responds_only_while_the_keeper_runs() {
    let dir = tempfile::tempdir().unwrap();
    let Fixture { keeper, handle, .. } = kept(dir.path(), Arc::new(HostDisk));
    let probe = handle.liveness_probe();
    assert!(futures::poll!(Box::pin(probe.responds())).is_pending(), "the keeper does not run yet");
    let running = tokio::spawn(keeper.run());
    assert!(probe.responds().await);
    drop(handle);
    tokio::time::timeout(Duration::from_secs(10), running)
        .await
        .expect("it ends with its last handle")
        .unwrap();
    assert!(!probe.responds().await);
}

#[tokio::test]
async fn hanging_disk_does_not_delay_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(HangingDisk::default());
    let mut kept = kept(dir.path(), disk.clone());
    let (first, second) = (list_of(CLUSTER, 5, &[1, 2, 3]), list_of(CLUSTER, 9, &[1, 2, 3]));
    kept.keeper.save_max = Duration::from_millis(50);
    disk.hang(true);
    for list in [&first, &second] {
        let answer = offered(&mut kept, update(list)).await;
        assert!(matches!(answer, Answer::Ack { .. }), "{answer:?}");
        assert_eq!(held_version(&kept), Some(list.version().to_string()));
        assert!(!kept.telemetry.status().borrow().saved);
    }
    assert!(kept.telemetry.events.kept().iter().any(|one| matches!(one.event, Event::NotSaved { .. })));
    disk.hang(false);
    while kept.keeper.unsaved.is_some() {
        kept.keeper.save().await;
        tokio::task::yield_now().await;
    }
    drop(kept);
    assert_eq!(held_version(&super::tests::kept(dir.path(), Arc::new(HostDisk))), Some(second.version().to_string()));
}

#[tokio::test]
async fn saves_the_list_once_a_read_only_directory_becomes_writable() {
    let dir = tempfile::tempdir().unwrap();
    let first = list_of(CLUSTER, 5, &[1, 2, 3]);
    let mut before = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut before, update(&first)).await;
    drop(before);
    let lock = dir.path().join("lock");
    std::fs::remove_file(&lock).unwrap();
    std::fs::create_dir(&lock).unwrap();

    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&kept), Some(first.version().to_string()));
    assert_eq!((lasting(&kept), kept.telemetry.status().borrow().saved), (vec![Kind::NotSaved], true));
    kept.keeper.save().await;
    assert!(kept.telemetry.status().borrow().saved, "the list in use is on the disk");
    let next = list_of(CLUSTER, 6, &[1, 2, 3]);
    offered(&mut kept, update(&next)).await;
    assert_eq!((lasting(&kept), kept.telemetry.status().borrow().saved), (vec![Kind::NotSaved], false));

    std::fs::remove_dir(&lock).unwrap();
    kept.keeper.save().await;
    assert_eq!((lasting(&kept), kept.telemetry.status().borrow().saved), (vec![], true));
    drop(kept);
    assert_eq!(held_version(&self::kept(dir.path(), Arc::new(HostDisk))), Some(next.version().to_string()));
}

#[tokio::test]
async fn rejects_an_older_list_after_a_restart_without_the_saved_list() {
    let dir = tempfile::tempdir().unwrap();
    let start = || kept(dir.path(), Arc::new(HostDisk));
    offered(&mut start(), update(&list_of(CLUSTER, 9, &[1, 2, 3]))).await;
    std::fs::remove_file(dir.path().join("list.current")).unwrap();
    let answer = offered(&mut start(), update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    assert!(matches!(answer, Answer::Nack { refusal: Refusal::Stale { .. }, .. }), "{answer:?}");
}

#[tokio::test]
async fn newer_list_wins_when_two_offers_arrive_together() {
    let dir = tempfile::tempdir().unwrap();
    let Fixture { keeper, handle, published, .. } = kept(dir.path(), Arc::new(HostDisk));
    let newer = list_of(CLUSTER, 9, &[1, 2, 3]);
    let _first = handle.offer(update(&newer), from(1)).await;
    let _second = handle.offer(update(&list_of(CLUSTER, 5, &[1, 2, 3])), from(2)).await;
    drop(handle);
    keeper.run().await;
    assert_eq!(published.lists.borrow().as_ref().unwrap().list.version(), newer.version());
}
