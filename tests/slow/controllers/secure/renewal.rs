//! Certificate renewal for routers: who gets a new certificate, and when it replaces the present one.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pilothouse_controller::transport::rate_limits::RENEWALS_PER_ROUTER;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::RoleKind;
use pilothouse_ops::events::{Kind, Severity};
use pilothouse_proto::admin::{Readdress, change_request::Change};
use pilothouse_proto::enrolment::RenewRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use pilothouse_rpc::status::{hint_of, reason_of, retry_after_of};
use pilothouse_tls::TlsFile;
use pilothouse_tls::authority::{check_issued, describe, leaf_issued_by, make_request};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tonic::{Code, Status};

use super::channel;
use super::rotation::open;
use crate::controllers::audit_trail::entries;
use support::controllers::cluster::{Cluster, eventually};
use support::pki::{Pki, principal};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// More than half of its ten days.
const AGE: Duration = Duration::from_secs(6 * 24 * 60 * 60);

fn pki(cluster: &Cluster) -> &Pki {
    cluster.pki.as_ref().unwrap()
}

/// A router whose certificate is due for renewal.
fn aged(cluster: &Cluster, id: &str, data: &TempDir) -> (RouterFile, PathBuf) {
    let all = 0..cluster.controllers.len();
    let file = RouterFile {
        renew_certificate: Some(true),
        ..cluster.router_file(id, data, all)
    };
    let role = format!("router/{id}");
    pki(cluster).issue_aged(&role, AGE, 10 * DAY);
    (file, pki(cluster).directory(&role))
}

/// Starts a router that asks the controllers in the order of the list.
async fn start(file: &RouterFile) -> Agent {
    let parts = AgentParts {
        random: Arc::new(|| 0),
        ..AgentParts::default()
    };
    Agent::start(file.clone().validate().unwrap(), parts).await.unwrap()
}

/// Number of attempts with this outcome.
fn renewals(agent: &Agent, effect: &str) -> u64 {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &agent.http_service().registry).unwrap();
    let name = format!("pilothouse_router_certificate_renewals_total{{effect=\"{effect}\"}} ");
    text.lines()
        .find_map(|line| line.strip_prefix(&name))
        .map_or(0, |count| count.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_a_certificate_after_half_of_its_lifetime() {
    let cluster = Cluster::secure(3).await;
    let data = TempDir::new().unwrap();
    let (file, dir) = aged(&cluster, "edge-1", &data);
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let (key, before) = (read("key.pem"), read("certificate.pem"));
    let agent = start(&file).await;
    eventually("the router has two sessions", async || {
        (open(&agent.status().borrow()) == 2).then_some(())
    })
    .await;
    let after = eventually("the certificate is replaced", async || {
        Some(read("certificate.pem")).filter(|text| *text != before)
    })
    .await;
    let [before, after] = [before, after].map(|text| describe(&text).unwrap().remove(0));
    assert_eq!(after.principal, Some(principal("router/edge-1")));
    assert!(after.not_after > before.not_after);
    assert_eq!(read("key.pem"), key);
    eventually("it is in use", async || {
        let kept = agent.events().kept();
        kept.iter()
            .any(|kept| kept.event.code() == "certificate_replaced")
            .then_some(())
    })
    .await;
    assert_eq!(open(&agent.status().borrow()), 2);
    assert_eq!((renewals(&agent, "renewed"), renewals(&agent, "failed")), (1, 0));
    agent.stop().await;

    // The router restarts with the renewed certificate, and does not renew it again.
    let renewed = read("certificate.pem");
    let agent = start(&file).await;
    eventually("the router has two sessions again", async || {
        (open(&agent.status().borrow()) == 2).then_some(())
    })
    .await;
    assert_eq!((renewals(&agent, "renewed"), read("certificate.pem")), (0, renewed));
    let mut names: Vec<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    names.sort();
    assert!(
        names.iter().all(|name| !name.to_string_lossy().starts_with('.')),
        "{names:?}"
    );
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turns_to_the_next_controller_if_the_others_reject_a_certificate() {
    let cluster = Cluster::secure(3).await;
    let data = TempDir::new().unwrap();
    let (file, dir) = aged(&cluster, "edge-1", &data);
    let read = || fs::read_to_string(dir.join("certificate.pem")).unwrap();
    let before = read();
    pki(&cluster).use_untrusted_issuer("controller/1");
    let events = cluster.controllers[0].running().events().clone();
    eventually("controller 1 signs with its own issuer", async || {
        events
            .kept()
            .iter()
            .any(|kept| kept.event.code() == "certificate_replaced")
            .then_some(())
    })
    .await;
    // The only session is with controller 1, which is asked first.
    let agent = start(&RouterFile {
        sessions: Some(1),
        ..file.clone()
    })
    .await;
    eventually("it is replaced", async || (read() != before).then_some(())).await;
    assert!(leaf_issued_by(&read(), &pki(&cluster).issuer(RoleKind::Router).certificate_pem()).is_ok());
    assert_eq!(renewals(&agent, "failed"), 0);
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_through_the_second_address_of_a_controller() {
    let cluster = Cluster::secure(1).await;
    let unreachable = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses =
        [unreachable.local_addr().unwrap(), cluster.controllers[0].router].map(|at| cluster.at(at).to_string());
    let readdress = Readdress {
        id: 1,
        router: addresses.to_vec(),
        ..Readdress::default()
    };
    assert!(cluster.change(0, Change::Readdress(readdress)).await.unwrap().done);
    let data = TempDir::new().unwrap();
    let (file, dir) = aged(&cluster, "edge-1", &data);
    let agent = start(&RouterFile {
        renew_certificate: Some(false),
        ..file.clone()
    })
    .await;
    eventually("it holds the list with both addresses", async || {
        let held = agent.lists().borrow().clone()?;
        (held.list.controllers()[0].endpoints.len() == 2).then_some(())
    })
    .await;
    agent.stop().await;
    drop(unreachable);

    pki(&cluster).issue_aged("router/edge-1", 4 * MINUTE, 6 * MINUTE);
    let before = fs::read_to_string(dir.join("certificate.pem")).unwrap();
    let agent = start(&RouterFile {
        seeds: vec![addresses[0].clone()],
        ..file
    })
    .await;
    eventually("its certificate is replaced", async || {
        (fs::read_to_string(dir.join("certificate.pem")).unwrap() != before).then_some(())
    })
    .await;
    assert_eq!(renewals(&agent, "failed"), 0);
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_renewal_is_a_condition_until_the_certificate_is_replaced() {
    let (pki, data) = (Pki::new(), TempDir::new().unwrap());
    let dir = pki.directory("router/edge-1");
    pki.issue_aged("router/edge-1", 4 * MINUTE, 5 * MINUTE);
    let file = RouterFile {
        id: Some("edge-1".to_owned()),
        data_dir: Some(data.path().to_owned()),
        seeds: vec!["https://127.0.0.1:1".to_owned()],
        renew_certificate: Some(true),
        tls: TlsFile {
            dir: Some(dir),
            ..TlsFile::default()
        },
        ..RouterFile::default()
    };
    let agent = start(&file).await;
    let condition = || {
        let lasting = agent
            .events()
            .active_conditions()
            .into_iter()
            .map(|lasting| lasting.event);
        lasting.into_iter().find(|event| event.kind() == Kind::NotRenewed)
    };
    let event = eventually("the condition is raised", async || condition()).await;
    assert!(renewals(&agent, "failed") >= 3);
    assert_eq!(event.severity(), Severity::Error);
    assert!(event.to_string().contains("https://127.0.0.1:1: "), "{event}");

    pki.issue("router/edge-1");
    eventually("the condition ends", async || condition().is_none().then_some(())).await;
    agent.stop().await;
}

/// Requests a renewal with the certificate of `role`; the request itself names `asked`.
async fn renew(cluster: &Cluster, controller: usize, role: &str, asked: &str) -> Result<(String, Vec<u8>), Status> {
    let request = make_request(&principal(asked)).unwrap().request_der;
    let open = channel(
        cluster,
        pki(cluster).security(role),
        cluster.controllers[controller].router,
    )
    .await
    .unwrap();
    let answer = EnrolmentClient::new(open)
        .renew(RenewRequest {
            request: request.clone(),
        })
        .await?;
    Ok((answer.into_inner().certificate, request))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_keeps_the_identity_and_is_refused_for_banned_routers() {
    let cluster = Cluster::secure(3).await;
    // The name in the request has no effect.
    let (chain, request) = renew(&cluster, 0, "router/edge-1", "router/edge-2").await.unwrap();
    assert!(check_issued(&chain, &principal("router/edge-1"), &request).is_ok());
    let audit = entries(cluster.admin_of(1).await).await;
    assert_eq!(
        &audit[0][1..4],
        &["router edge-1", "renew_certificate", "router edge-1"]
    );
    let open = channel(
        &cluster,
        pki(&cluster).security("router/edge-1"),
        cluster.controllers[0].router,
    )
    .await
    .unwrap();
    let unusable = EnrolmentClient::new(open)
        .renew(RenewRequest {
            request: b"garbage".to_vec(),
        })
        .await
        .unwrap_err();
    assert_eq!(
        (unusable.code(), reason_of(&unusable)),
        (Code::InvalidArgument, Some("invalid")),
        "{unusable}"
    );
    let audit = entries(cluster.admin_of(1).await).await;
    assert!(audit[1].iter().any(|fact| fact.starts_with("refused: ")), "{audit:?}");

    let banned = RouterId::new("edge-1").unwrap();
    cluster.admin_of(0).await.ban(&banned).await.unwrap();
    for controller in 0..3 {
        eventually("the ban is known", async || {
            let refused = renew(&cluster, controller, "router/edge-1", "router/edge-1")
                .await
                .err()?;
            (reason_of(&refused) == Some("banned")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_of_one_router_are_rate_limited() {
    let cluster = Cluster::secure(1).await;
    for _ in 0..RENEWALS_PER_ROUTER.burst {
        renew(&cluster, 0, "router/edge-1", "router/edge-1").await.unwrap();
    }
    let refused = renew(&cluster, 0, "router/edge-1", "router/edge-1").await.unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::ResourceExhausted, Some("too_fast")),
        "{refused}"
    );
    assert!(
        retry_after_of(&refused).is_some_and(|after| after <= Duration::from_secs(60)),
        "{refused}"
    );
    assert!(renew(&cluster, 0, "router/edge-2", "router/edge-2").await.is_ok());
}

/// An isolated controller may have missed a ban.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_without_a_leader_renews_no_certificate() {
    let mut cluster = Cluster::secure(3).await;
    renew(&cluster, 0, "router/edge-1", "router/edge-1").await.unwrap();
    for controller in [1, 2] {
        cluster.stop(controller).await;
    }
    let node = cluster.controllers[0].running().node().clone();
    eventually("controller 1 has no leader", async || {
        node.live_leader().is_none().then_some(())
    })
    .await;
    let refused = renew(&cluster, 0, "router/edge-1", "router/edge-1").await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_over_plain_text_is_refused() {
    let cluster = Cluster::of(1).await;
    let mut client = EnrolmentClient::connect(format!("http://{}", cluster.controllers[0].router))
        .await
        .unwrap();
    let request = make_request(&principal("router/edge-1")).unwrap().request_der;
    let refused = client.renew(RenewRequest { request }).await.unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::FailedPrecondition, Some("no_trust")),
        "{refused}"
    );
    assert!(hint_of(&refused).is_some_and(|hint| !hint.is_empty()));
}
