//! Tests of the keeper with a real data directory: its responses, and how it reports refusals.

mod members;
mod saved_lists;

use std::io::Write;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::*;
use crate::fixtures::{CLUSTER, id, list_of, update};
use crate::list_store::HostDisk;
use crate::reporting::metrics::Metrics;
use crate::reporting::status::AgentStatus;
use crate::sessions::nack;
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_ops::events::{Events, Kind, Severity};
use pilothouse_proto::router::ListUpdate;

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
    Fixture {
        keeper,
        handle,
        telemetry,
        published,
        registry,
    }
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
    kept.published
        .lists
        .borrow()
        .as_ref()
        .map(|held| held.list.version().to_string())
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
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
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
        let level = if lies || code.contains("conflict") {
            "ERROR"
        } else {
            "WARN"
        };
        assert!(line.contains(level) && line.contains("controller 4"), "{line}");
        assert!(
            metrics.contains(&format!("pilothouse_router_offers_refused_total{{reason=\"{code}\"}}")),
            "{code}: {metrics}"
        );
        assert!(
            events.iter().any(|one| match &one.event {
                Event::OfferRefused {
                    reason, hint: raised, ..
                } => *reason == code && *raised == hint,
                _ => false,
            }),
            "{code} is no event"
        );
        assert!(
            kept.telemetry.status().borrow().offers.refused.contains_key(code),
            "{code} is not in the status"
        );
        let said = nack(7, refusal);
        assert_eq!(
            (said.nonce, said.reason.as_str()),
            (7, code),
            "the controller gets the reason"
        );
        assert_eq!(
            (said.message, said.hint),
            (message, hint),
            "{code}: the same text as in the log"
        );
    }
}

#[tokio::test]
async fn trust_reset_forgets_nothing_unless_its_list_is_adopted() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    kept.keeper.trust_resets = true;
    let (held, older) = (
        update(&list_of(CLUSTER, 5, &[1, 2, 3])),
        update(&list_of(CLUSTER, 4, &[1, 2, 3])),
    );
    let reset = |update: &ListUpdate| ListUpdate {
        reset_trust: true,
        ..update.clone()
    };
    let foreign = reset(&update(&list_of(CLUSTER + 1, 9, &[1, 2, 3])));
    for (offer, adopted) in [
        (held, true),
        (foreign, false),
        (older.clone(), false),
        (reset(&older), true),
    ] {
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

#[tokio::test(start_paused = true)]
async fn refuses_an_offer_that_was_just_overtaken_without_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    let (older, newer) = (
        update(&list_of(CLUSTER, 5, &[1, 2, 3])),
        update(&list_of(CLUSTER, 9, &[1, 2, 3])),
    );
    offered(&mut first, newer.clone()).await;
    let answer = offered(&mut first, older.clone()).await;
    assert!(
        matches!(&answer, Answer::Nack { refusal, late: true } if refusal.code() == "stale"),
        "{answer:?}"
    );
    assert_eq!(
        first.telemetry.status().borrow().offers.refused["stale"],
        1,
        "it is counted"
    );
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
async fn liveness_probe_responds_only_while_the_keeper_runs() {
    let dir = tempfile::tempdir().unwrap();
    let Fixture { keeper, handle, .. } = kept(dir.path(), Arc::new(HostDisk));
    let probe = handle.liveness_probe();
    assert!(
        futures::poll!(Box::pin(probe.responds())).is_pending(),
        "the keeper does not run yet"
    );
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
async fn newer_list_wins_when_two_offers_arrive_together() {
    let dir = tempfile::tempdir().unwrap();
    let Fixture {
        keeper,
        handle,
        published,
        ..
    } = kept(dir.path(), Arc::new(HostDisk));
    let newer = list_of(CLUSTER, 9, &[1, 2, 3]);
    let _first = handle.offer(update(&newer), from(1)).await;
    let _second = handle.offer(update(&list_of(CLUSTER, 5, &[1, 2, 3])), from(2)).await;
    drop(handle);
    keeper.run().await;
    assert_eq!(
        published.lists.borrow().as_ref().unwrap().list.version(),
        newer.version()
    );
}
