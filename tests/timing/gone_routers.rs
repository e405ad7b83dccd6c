//! A large fleet leaves at once.

use std::time::Duration;

use support::controllers::cluster::{Cluster, eventually, fast_reports};
use support::controllers::router::register_all;

const ROUTERS: usize = 30_000;

fn marked(cluster: &Cluster, controller: usize) -> usize {
    let node = cluster.controllers[controller].running().node();
    let routers = node.read(|state| state.routers.clone());
    routers.iter().filter(|record| record.notes.gone_since_ms > 0).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn marking_30_000_routers_as_gone_causes_no_election() {
    let _alone = super::ALONE.lock().await;
    let mut parts = fast_reports();
    parts.patience.router_lost = Duration::from_secs(2);
    let mut cluster = Cluster::with(3, parts).await;
    // No router is marked while a member does not report, so all are marked at once after its return.
    let follower = cluster.follower().await;
    cluster.stop(follower).await;
    let leader = cluster.leader().await;
    let ids = Vec::from_iter((0..ROUTERS).map(|number| format!("web-{number}")));
    register_all(cluster.controllers[leader].router, &ids).await;
    assert_eq!(marked(&cluster, leader), 0);

    let term = cluster.controllers[leader].running().node().status().term;
    cluster.restart(follower).await;
    eventually("all routers are marked", async || {
        (0..3).all(|one| marked(&cluster, one) == ROUTERS).then_some(())
    })
    .await;
    assert_eq!(cluster.controllers[leader].running().node().status().term, term);
}
