//! Audit entries: who requested an operation, through which controller, and its outcome.

use std::path::Path;

use nix::sys::signal::Signal;
use pilothouse_controller::transport::listeners::AdminSocket;
use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::CreateTokenRequest;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::store::KeptEvents;
use pilothouse_rpc::client::AdminClient;
use pilothouse_storage::SideFile;
use pilothouse_tls::Security;
use prost::Message as _;

use crate::controllers::audit_trail::entries;
use support::controllers::cluster::{Cluster, eventually};
use support::fleet::Fleet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_request_is_audited_with_its_operator() {
    let cluster = Cluster::secure(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let [leads, follows] =
        [leader, follower].map(|controller| cluster.controllers[controller].id().unwrap().to_string());
    let mut operator = cluster.admin_of(follower).await;
    operator.ban(&RouterId::new("edge-1").unwrap()).await.unwrap();
    operator.allow(&RouterId::new("edge-1").unwrap()).await.unwrap();
    let token = CreateTokenRequest {
        role: "router".into(),
        id: "edge-2".into(),
        ttl_ms: 60_000,
        prefix: String::new(),
        uses: 0,
        ..Default::default()
    };
    operator.create_token(token).await.unwrap();
    cluster.change(follower, Change::Promote(1)).await.unwrap_err();
    let source = format!("controller {leads}");
    let entry = |subject: &str, action: &str, outcome: &str| {
        [
            &source,
            subject,
            action,
            "spiffe://test.example/admin/alice",
            &follows,
            outcome,
        ]
        .map(str::to_owned)
    };
    let refused = "refused: controller 1 is already a voter";
    let expected = [
        entry("router edge-1", "ban_router", "done"),
        entry("router edge-1", "allow_router", "done"),
        entry("router edge-2", "create_token", "done"),
        entry("controller 1", "promote_controller", refused),
    ];
    for through in 0..3 {
        assert_eq!(entries(cluster.admin_of(through).await).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn user_of_the_local_socket_is_audited_by_uid() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("admin.sock");
    let mut cluster = Cluster::of(0).await;
    cluster
        .founder_with(Some(AdminSocket::bind(&path).await.unwrap()))
        .await;
    cluster.serves(0).await;
    let client = async |path: &Path| {
        AdminClient::connect(&[], Some(path.to_owned()), Security::default())
            .await
            .unwrap()
    };
    client(&path)
        .await
        .ban(&RouterId::new("edge-1").unwrap())
        .await
        .unwrap();
    let operator = format!("uid {}", nix::unistd::getuid());
    let [_, _, action, by, through, _] = entries(client(&path).await).await.remove(0);
    assert_eq!(
        [action, by, through],
        ["ban_router".to_owned(), operator, "1".to_owned()]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_entry_survives_a_kill_right_after_the_answer() {
    let mut fleet = Fleet::found(1).await;
    // The first entry creates the files, and the second is appended.
    assert_eq!(fleet.cli(&["routers", "ban", "edge-0"]).await.code, 0);
    assert_eq!(fleet.cli(&["routers", "ban", "edge-1"]).await.code, 0);
    fleet.controllers[0].1.kill().await;
    fleet.controllers[0].1.run();
    fleet.settled(1).await;
    let shown = fleet.cli(&["events", "--audit", "-o", "json"]).await.json();
    let events = shown["events"].as_array().unwrap();
    assert_eq!(events.len(), 2, "nothing else is shown there: {shown}");
    let message = events[1]["message"].as_str().unwrap();
    assert_eq!(message, "a plain-text caller asked to ban router edge-1: done");
    let others = eventually("the other events are shown without it", async || {
        let shown = fleet.cli(&["events", "-o", "json"]).await;
        (shown.code == 0).then(|| shown.json()["events"].as_array().unwrap().clone())
    });
    assert!(others.await.iter().all(|event| event["code"] != "audit"));
}

/// Older builds read only the file with all entries.
#[tokio::test(flavor = "multi_thread")]
async fn appended_entries_move_to_the_whole_file_soon_and_at_a_stop() {
    let mut fleet = Fleet::found(1).await;
    let file = SideFile::audit(&fleet.data("controller-1"));
    let saved = || {
        KeptEvents::decode(&*file.load().unwrap().unwrap())
            .unwrap()
            .events
            .len()
    };
    for router in ["edge-1", "edge-2"] {
        assert_eq!(fleet.cli(&["routers", "ban", router]).await.code, 0);
    }
    eventually("the file has both", async || (saved() == 2).then_some(())).await;
    assert_eq!(fleet.cli(&["routers", "ban", "edge-3"]).await.code, 0);
    fleet.controllers[0].1.process().signal(Signal::SIGTERM);
    fleet.controllers[0].1.ended().await;
    assert_eq!(saved(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_audited_before_its_first_step() {
    let cluster = Cluster::of(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let id = cluster.controllers[follower].id().unwrap().get();
    cluster.change(leader, Change::Demote(id)).await.unwrap();
    let outcomes: Vec<_> = entries(cluster.admin_of(leader).await)
        .await
        .into_iter()
        .map(|[.., outcome]| outcome)
        .collect();
    assert_eq!(outcomes, ["started", "done"]);
}
