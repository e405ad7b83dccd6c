//! Hosts that come and go: what the cluster remembers of them, and the manual's routine that forgets them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use pilothouse_controller::ControllerParts;
use pilothouse_domain::feature::FeatureLevel;
use tokio::time::{Instant, sleep};

use support::controllers::cluster::{Cluster, eventually, fast_reports};
use support::controllers::router::{Session, hello, register_all};

const AT_ONCE: usize = 64;

fn parts() -> ControllerParts {
    let mut parts = fast_reports();
    parts.patience.router_lost = Duration::from_secs(2);
    parts
}

async fn connect(cluster: &Cluster, through: usize, ids: &BTreeSet<String>) -> Vec<Session> {
    let port = cluster.controllers[through].router;
    let open = async |id: &String| Session::welcomed(port, hello(id, 1)).await.0;
    stream::iter(ids).map(open).buffered(AT_ONCE).collect().await
}

fn marked(cluster: &Cluster, controller: usize) -> BTreeSet<String> {
    let routers = cluster.controllers[controller]
        .running()
        .node()
        .read(|state| state.routers.clone());
    let gone = routers.iter().filter(|record| record.notes.gone_since_ms > 0);
    gone.map(|record| record.router.to_owned()).collect()
}

async fn until_marked(cluster: &Cluster, ids: &BTreeSet<String>) {
    eventually("exactly the routers that left are marked", async || {
        (0..3)
            .all(|controller| marked(cluster, controller) == *ids)
            .then_some(())
    })
    .await;
}

fn named(prefix: &str, count: usize) -> BTreeSet<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_routine_forgets_exactly_the_routers_that_left() {
    let mut cluster = Cluster::with(3, parts()).await;
    let (other, staying) = (named("db-", 1), named("web-stays-", 20));
    register_all(cluster.controllers[0].router, &(&other | &staying)).await;
    let mut left = BTreeSet::new();
    for wave in 0..3 {
        let ids = named(&format!("web-{wave}-"), 1_000);
        register_all(cluster.controllers[wave].router, &ids).await;
        for some in Vec::from_iter(ids.iter().cloned()).chunks(100) {
            drop(connect(&cluster, wave, &some.iter().cloned().collect()).await);
        }
        left.extend(ids);
        let change = format!("cluster services set web 192.0.2.1:{}", 8_000 + wave);
        cluster.run(wave, &change).await.is(0, "");
        cluster.restart_with(wave, |_| {}).await;
        cluster.serves(wave).await;
    }
    until_marked(&cluster, &(&(&left | &other) | &staying)).await;
    let all_gone_at = Instant::now();
    // What follows is clearly later than that, although the flag has whole seconds.
    sleep(Duration::from_secs(2)).await;
    let _sessions = connect(&cluster, 2, &staying).await;
    until_marked(&cluster, &(&left | &other)).await;

    // This controller forgets its sessions, so only the stored times can tell that the routers left before.
    cluster.restart_with(0, |_| {}).await;
    let forgotten = eventually("the routine selects routers", async || {
        let silent_for = all_gone_at.elapsed().as_secs();
        let routine = format!("routers forget --prefix web- --silent-for {silent_for}s --yes --json");
        let printed: serde_json::Value = serde_json::from_str(&cluster.run(1, &routine).await.out).ok()?;
        serde_json::from_value::<BTreeSet<String>>(printed["forgotten"].clone()).ok()
    });
    assert_eq!(forgotten.await, left);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_stored_below_level_9_and_a_new_list_keeps_the_count() {
    let mut parts = parts();
    parts.raft.initial_level = FeatureLevel::EIGHT;
    let cluster = Cluster::with(3, parts).await;
    let gone = named("web-", 1);
    register_all(cluster.controllers[0].router, &gone).await;
    cluster.shows(0, "routers list --silent-for 5s", "web-0").await;
    let changed_at = Instant::now();
    cluster.run(0, "cluster services set web 127.0.0.1:9").await.is(0, "");
    eventually("the silence is older than the change", async || {
        let shown = cluster.run(0, "routers show web-0 --json").await.json();
        (Duration::from_millis(shown["silent_ms"].as_u64()?) > changed_at.elapsed()).then_some(())
    })
    .await;
    assert!(marked(&cluster, 0).is_empty());

    cluster.run(0, "cluster upgrade finalize --wait").await.is(0, "");
    until_marked(&cluster, &gone).await;
}
