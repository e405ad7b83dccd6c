//! Routers whose certificates have expired: who returns, and with what.

use std::fs;
use std::time::Duration;

use pilothouse_proto::enrolment::RenewRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use pilothouse_rpc::status::reason_of;
use pilothouse_tls::authority::{describe, make_request};
use tempfile::TempDir;

use super::channel;
use super::enrolment::{Host, token};
use super::rotation::open;
use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::registration;
use support::pki::{Pki, principal};

const DAY: Duration = Duration::from_hours(24);

/// Starts a router, and waits until it has a session and the cluster knows its certificate.
pub(super) async fn connected(cluster: &Cluster, data: &TempDir, id: &str, renews: bool) -> Agent {
    let file = RouterFile {
        renew_certificate: Some(renews),
        ..cluster.router_file(id, data, 0..cluster.controllers.len())
    };
    let agent = Agent::start(file.validate().unwrap(), AgentParts::default())
        .await
        .unwrap();
    eventually("the cluster knows the connected router", async || {
        let router = pilothouse_domain::ids::RouterId::new(id).unwrap();
        let node = cluster.controllers[0].running().node();
        let notes = node.read(|state| Some(state.routers.get(&router)?.notes))?;
        let is_noted = notes.certificate.is_some() && notes.upkeep.anchors().is_some() == renews;
        (is_noted && open(&agent.status().borrow()) > 0).then_some(())
    })
    .await;
    agent
}

/// Registers a router, and lets its certificate have ended that many days ago.
async fn expired(cluster: &Cluster, data: &TempDir, id: &str, days: u32) {
    connected(cluster, data, id, true).await.stop().await;
    let (pki, role) = (cluster.pki.as_ref().unwrap(), format!("router/{id}"));
    pki.age(&pki.directory(&role), &role, DAY * (90 + days), 90 * DAY);
}

/// Why a renewal is refused. Without a `request`, it is for the router's own key.
async fn refusal(cluster: &Cluster, id: &str, request: Option<Vec<u8>>) -> Option<String> {
    let security = cluster.pki.as_ref().unwrap().security(&format!("router/{id}"));
    let request = request.unwrap_or_else(|| security.store().unwrap().request().unwrap());
    let Ok(open) = channel(cluster, security, cluster.controllers[0].router).await else {
        return Some("transport".into());
    };
    let refused = EnrolmentClient::new(open).renew(RenewRequest { request }).await.err()?;
    Some(reason_of(&refused).unwrap_or("transport").into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_router_returns_by_itself_and_gets_nothing_before() {
    let (cluster, data) = (Cluster::secure(1).await, TempDir::new().unwrap());
    expired(&cluster, &data, "edge-1", 300).await;
    let security = cluster.pki.as_ref().unwrap().security("router/edge-1");
    let open = channel(&cluster, security, cluster.controllers[0].router)
        .await
        .unwrap();
    let refused = RouterControlClient::new(open)
        .register(registration("edge-1", 1, 1))
        .await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::Unauthenticated);

    connected(&cluster, &data, "edge-1", true).await.stop().await;
    cluster.run(0, "routers show edge-1").await.is(0, "certificate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grace_ends_with_time_a_ban_or_another_host() {
    let (mut cluster, data) = (Cluster::secure(1).await, TempDir::new().unwrap());
    let cases = [
        ("late", 366, "grace_over"),
        ("banned", 1, "banned"),
        ("forgotten", 1, "not_registered"),
        ("discarded", 1, "certificate_superseded"),
    ];
    tokio::join!(
        futures::future::join_all(cases.map(|(id, days, _)| expired(&cluster, &data, id, days))),
        expired(&cluster, &data, "good", 364)
    );
    cluster.run(0, "routers ban banned --yes").await.is(0, "");
    cluster.run(0, "routers forget forgotten --yes").await.is(0, "");
    let replacement = token(&cluster, 0, "discarded").await;
    Host::new().enroll(&replacement, &[]).await.is(0, "");
    for (id, _, reason) in cases {
        assert_eq!(refusal(&cluster, id, None).await.as_deref(), Some(reason));
    }
    let other = make_request(&principal("router/good")).unwrap().request_der;
    assert_eq!(refusal(&cluster, "good", Some(other)).await.unwrap(), "other_key");
    assert_eq!(refusal(&cluster, "good", None).await, None);

    cluster
        .restart_with(0, |config| config.certificates.grace = Duration::ZERO)
        .await;
    assert_eq!(refusal(&cluster, "good", None).await.unwrap(), "transport");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_enrolls_a_router_again_in_place() {
    let (mut cluster, host) = (Cluster::secure(1).await, Host::new());
    let read = |name| fs::read_to_string(host.at(name)).unwrap();
    let expire = |pki: &Pki| pki.age(&host.at("tls"), "router/edge-7", 900 * DAY, 90 * DAY);
    let is_valid = || describe(&read("tls/certificate.pem")).unwrap()[0].not_after > std::time::SystemTime::now();
    host.enroll(&token(&cluster, 0, "edge-7").await, &[]).await.is(0, "");
    fs::write(host.config(), read("router.toml") + "# mine\n").unwrap();
    let (config, key) = (read("router.toml"), read("tls/key.pem"));

    for flags in [&[][..], &["--if-needed"]] {
        expire(cluster.pki.as_ref().unwrap());
        host.enroll(&token(&cluster, 0, "edge-7").await, flags).await.is(0, "");
        assert!(is_valid() && read("tls/key.pem") == key, "{flags:?}");
    }
    let given = token(&cluster, 0, "edge-7").await;
    host.enroll(&given, &["--again"]).await.is(0, "");
    assert!(read("tls/key.pem") != key && read("router.toml") == config);
    assert_eq!(host.names("tls"), ["ca-controllers.pem", "certificate.pem", "key.pem"]);

    // A start never depends on the controllers.
    expire(cluster.pki.as_ref().unwrap());
    cluster.stop(0).await;
    host.enroll(&given, &["--if-needed"]).await.is(0, "");
    assert!(!is_valid());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_of_a_token_reaches_the_configuration() {
    let (cluster, host, seed) = (Cluster::secure(1).await, Host::new(), "https://localhost:1");
    let command = format!("token create --role router --id edge-7 --seed {seed}");
    let given = cluster.run(0, &command).await.out.trim().parse().unwrap();
    host.enroll(&given, &[]).await.is(0, "");
    assert!(fs::read_to_string(host.config()).unwrap().contains(seed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_names_disconnected_routers_that_know_no_other_controller() {
    let (mut cluster, data) = (Cluster::secure(1).await, TempDir::new().unwrap());
    connected(&cluster, &data, "away", true).await.stop().await;
    // This forgets the session, as 15 minutes would.
    cluster.restart_with(0, |_| {}).await;
    let newcomer = cluster.newcomer("controller-2").await;
    let peer = cluster.at(cluster.controllers[newcomer].peer);
    cluster
        .run(0, &format!("cluster add --peer {peer} --wait"))
        .await
        .is(0, "");
    cluster.run(0, "cluster promote 2 --wait").await.is(0, "");
    let named = "router away is disconnected, and may know none of the remaining controllers";
    let flags = "--dry-run --accept-risk strand-routers";
    cluster.run(0, &format!("cluster remove 1 {flags}")).await.is(0, named);
    let other = cluster.run(0, &format!("cluster remove 2 {flags}")).await.is(0, "");
    assert!(!format!("{other:?}").contains("may know none"), "{other:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_that_cannot_save_its_certificate_returns_and_is_judged_by_the_one_on_disk() {
    let (cluster, data) = (Cluster::secure(1).await, TempDir::new().unwrap());
    expired(&cluster, &data, "edge-1", 360).await;
    let folder = cluster.pki.as_ref().unwrap().directory("router/edge-1");
    let on_disk = || fs::read_to_string(folder.join("certificate.pem")).unwrap();
    let noted = || {
        let node = cluster.controllers[0].running().node();
        node.read(|state| state.routers.get("edge-1")?.notes.certificate)
    };
    let (file_before, noted_before) = (on_disk(), noted());
    // Folders take all names of its temporary file, which stops root too.
    let obstacles =
        Vec::from_iter((0..64).map(|number| folder.join(format!(".certificate.pem.{number}.pilothouse-part"))));
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());

    // Each start finds the expired certificate again.
    connected(&cluster, &data, "edge-1", true).await.stop().await;
    let agent = connected(&cluster, &data, "edge-1", true).await;
    let cause = "other processes write it";
    cluster.shows(0, "routers show edge-1", cause).await;
    cluster.shows(0, "check --routers", "certificate_unsaved").await;
    assert_eq!((on_disk(), noted()), (file_before.clone(), noted_before));

    // Its new record needs the key, or the next start could not renew the certificate on its disk.
    cluster.run(0, "routers forget edge-1").await.is(0, "");
    let key_only = eventually("the new record has the key", async || noted()).await;
    assert_eq!(key_only.not_after_s, 0);
    agent.stop().await;
    let agent = connected(&cluster, &data, "edge-1", true).await;
    cluster.shows(0, "routers show edge-1", cause).await;

    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());
    eventually("the certificate is saved and noted", async || {
        (on_disk() != file_before && noted() != noted_before && noted()?.not_after_s > 0).then_some(())
    })
    .await;
    cluster.shows(0, "events", "resolved: the renewed certificate").await;
    agent.stop().await;
}
