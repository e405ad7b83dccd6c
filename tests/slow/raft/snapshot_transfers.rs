//! Snapshot transfers over slow links: they complete while writes continue, and resume after an interruption.
//! A transfer that the member refuses is repeated slowly.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Step;
use pilothouse_raft::ProposeError;
use pilothouse_storage::FreeSpace;

use support::network::Distance;
use support::raft::nodes::{Nodes, endpoint, registrations};
use support::{SOON, eventually, expect};

/// Entries between two snapshots. The same number stays in the log behind each snapshot.
const SNAPSHOT_EVERY: u64 = 200;
/// Routers with labels in the snapshot, and the size of their labels.
const LARGE_ROUTERS: usize = 130;
const LABEL_BYTES: usize = 4_000;
/// The connection that carries the snapshot is cut after this many bytes.
const CUT_AFTER: u64 = 300_000;
/// Most other traffic: bytes in flight when the connection was cut, heartbeats, and later entries.
const BESIDE_MAX: u64 = 200_000;
/// Ten writes per second: fewer entries than stay in the log during the transfer.
const LOOKS_PER_WRITE: u32 = 5;
/// 1 Mbit/s.
const SLOW: Distance = Distance {
    round_trip: Duration::from_millis(40),
    bytes_per_second: 125_000,
};

const SMALL_ROUTERS: usize = 3 * SNAPSHOT_EVERY as usize;

async fn write(nodes: &Nodes, name: &str, count: usize, bytes: usize) -> Result<(), ProposeError> {
    let node = nodes.controllers[0].node();
    node.propose(registrations(name, count, bytes)).await.map(drop)
}

/// A sole voter whose first entries are only in its snapshot.
async fn leader_with_a_snapshot() -> Nodes {
    let nodes = Nodes::tuned(1, |settings| settings.snapshot_every_entries = SNAPSHOT_EVERY).await;
    write(&nodes, "large", LARGE_ROUTERS, LABEL_BYTES).await.unwrap();
    let names: Vec<_> = (0..SMALL_ROUTERS).map(|number| format!("small-{number}")).collect();
    // The log starts at the older of two snapshots. One burst of all writes may cause only one.
    let snapshot = || nodes.controllers[0].status().snapshot;
    for burst in names.chunks(SNAPSHOT_EVERY as usize) {
        let before = snapshot();
        try_join_all(burst.iter().map(|name| write(&nodes, name, 1, 0)))
            .await
            .unwrap();
        eventually("another snapshot", SOON, async || {
            expect(snapshot() != before, || format!("{before:?}"))
        })
        .await;
    }
    eventually("the large entry is only in a snapshot", SOON, async || {
        let status = nodes.controllers[0].status();
        expect(status.purged.is_some(), || format!("{:?}", status.snapshot))
    })
    .await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_snapshot_is_resent_slowly_until_there_is_room() {
    const REFUSALS: usize = 3;
    let mut nodes = leader_with_a_snapshot().await;
    let refused_at = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&refused_at);
    nodes.free_space = FreeSpace::from_fn(move |path| {
        let mut refused_at = record.lock().unwrap();
        if path.extension() != Some("partial".as_ref()) || refused_at.len() == REFUSALS {
            return Ok(u64::MAX);
        }
        refused_at.push(Instant::now());
        Ok(0)
    });
    let learner = nodes.newcomer().await;
    nodes.add(learner, 2).await;
    let refused_at = refused_at.lock().unwrap();
    assert_eq!(refused_at.len(), REFUSALS);
    for pair in refused_at.windows(2) {
        assert!(pair[1] - pair[0] >= Duration::from_millis(250), "{refused_at:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_over_a_slow_link_resumes_after_an_interruption() {
    let mut nodes = leader_with_a_snapshot().await;
    let learner = nodes.newcomer().await;
    let port = nodes.controllers[learner].port();
    nodes.network.set_distance(SLOW);
    nodes.network.cut_after(port, CUT_AFTER);
    let record = nodes.controllers[0]
        .node()
        .identify(&endpoint(nodes.controllers[learner].peer), None)
        .await
        .unwrap();
    let id = ControllerId::new(2).unwrap();
    nodes.step(&Step::AddLearner(record.member(id))).await;
    let (looks, shown) = (Cell::new(0), Cell::new(false));
    let routers = |place: usize| nodes.controllers[place].node().read(|state| state.routers.len());
    eventually("the learner has the earlier entries", SOON, async || {
        looks.set(looks.get() + 1);
        if looks.get() % LOOKS_PER_WRITE == 0 {
            write(&nodes, &format!("meanwhile-{}", looks.get()), 1, 0)
                .await
                .unwrap();
        }
        let transfer = nodes.controllers[0].node().links().transfers().to(id);
        shown.set(shown.get() || transfer.is_some_and(|transfer| transfer.received_bytes > 0));
        let (has, had) = (routers(learner), LARGE_ROUTERS + SMALL_ROUTERS);
        expect(has >= had, || {
            format!("{has} of {had}, {:?}", nodes.controllers[learner].status())
        })
    })
    .await;
    nodes.caught_up(learner, 0).await;
    assert!(shown.get(), "the progress was never reported");
    assert!(!nodes.network.will_cut(port), "the transfer was not cut");
    let (carried, snapshot) = (nodes.network.carried(port), (LARGE_ROUTERS * LABEL_BYTES) as u64);
    println!("{carried} bytes for a snapshot of more than {snapshot}, cut after {CUT_AFTER}");
    assert!(carried < snapshot + BESIDE_MAX, "{carried} bytes: it started over");
}
