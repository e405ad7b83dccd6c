//! Registrations that the cluster cannot write.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use pilothouse_controller::ControllerParts;
use pilothouse_proto::router::register_response::Effect;
use pilothouse_raft::Seams;
use pilothouse_rpc::status::reason_of;
use pilothouse_storage::FreeSpace;
use tonic::Code;

use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::{Session, hello, register, registration};

#[tokio::test(flavor = "multi_thread")]
async fn registration_without_a_majority_fails_within_its_deadline() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    for controller in &cluster.controllers {
        cluster.network.cut(controller.peer.port());
    }
    let refused = register(cluster.controllers[leader].router, registration("edge-1", 1, 1))
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::Unavailable, Some("no_leader")),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn registrations_stop_before_the_disks_of_a_majority_are_full() {
    let full: Arc<Mutex<Vec<PathBuf>>> = Arc::default();
    let asked = full.clone();
    let room = FreeSpace::from_fn(move |path| {
        Ok(if asked.lock().unwrap().iter().any(|full| full == path) {
            1 << 20
        } else {
            1 << 40
        })
    });
    let parts = ControllerParts {
        raft: Seams {
            free_space: room,
            ..Seams::default()
        },
        ..ControllerParts::default()
    };
    let cluster = Cluster::with(3, parts).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let controller = &cluster.controllers[follower];
    register(controller.router, registration("edge-1", 1, 1)).await.unwrap();

    full.lock().unwrap().push(cluster.data_dir(follower).to_owned());
    let events = cluster.controllers[leader].running().events().clone();
    let lasts = |events: &pilothouse_ops::events::Events| {
        let conditions = events.active_conditions();
        conditions
            .iter()
            .any(|kept| kept.event.code() == "disk_full")
            .then_some(())
    };
    eventually("the leader reports it", async || lasts(&events)).await;
    register(controller.router, registration("edge-0", 1, 1)).await.unwrap();

    full.lock().unwrap().push(cluster.data_dir(leader).to_owned());
    let mut number = 1;
    let refused = eventually("a new registration is refused", async || {
        number += 1;
        register(controller.router, registration(&format!("edge-{number}"), 1, 1))
            .await
            .err()
    })
    .await;
    assert_eq!(reason_of(&refused), Some("disk_full"), "{refused}");
    let named = cluster.controllers[leader].id().min(controller.id()).unwrap();
    assert!(refused.message().contains(&format!("controller {named}")), "{refused}");
    let known = register(controller.router, registration("edge-1", 1, 1)).await.unwrap();
    assert_eq!(known, Effect::Unchanged, "a known router writes nothing");
    let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    session.adopt().await;
    let own = controller.running().events();
    eventually("the member warns", async || {
        own.active_conditions()
            .into_iter()
            .find(|kept| kept.event.code() == "disk_low")
    })
    .await;

    full.lock().unwrap().clear();
    eventually("registrations are accepted again", async || {
        register(controller.router, registration("edge-0", 1, 1)).await.ok()
    })
    .await;
}
