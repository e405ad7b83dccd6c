//! Starts with an unusable certificate: a router waits for another one, a controller refuses to start.

use std::fs;
use std::path::Path;

use pilothouse_router::{Agent, AgentParts};
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, eventually};
use support::fleet::{Ports, Unit, founder};
use support::pki::Pki;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_serves_its_list_while_it_waits_for_a_certificate() {
    let cluster = Cluster::secure(1).await;
    let (pki, folder) = (cluster.pki.as_ref().unwrap(), TempDir::new().unwrap());
    let [own, other] = ["router/edge-1", "router/edge-2"].map(|role| pki.directory(role));
    let pair = |dir: &Path| ["certificate.pem", "key.pem"].map(|name| fs::read(dir.join(name)).unwrap());
    let put = |[certificate, key]: [Vec<u8>; 2]| {
        fs::write(own.join("certificate.pem"), certificate).unwrap();
        fs::write(own.join("key.pem"), key).unwrap();
    };
    let file = cluster.router_file("edge-1", &folder, [0]);
    let start = async || {
        Agent::start(file.clone().validate().unwrap(), AgentParts::default())
            .await
            .unwrap()
    };
    let reaches = async |agent: &Agent| {
        eventually("the router has a session", async || {
            agent.status().borrow().reached().next()
        })
        .await;
        eventually("the router has a list", async || agent.lists().borrow().clone()).await;
    };
    let before = start().await;
    reaches(&before).await;
    before.stop().await;

    let (good, foreign) = (pair(&own), pair(&other));
    let empty = [Vec::new(), good[1].clone()];
    let owner = "this is router edge-1 (id): use the certificate";
    for (files, words) in [(empty, "has no certificate in it"), (foreign, owner)] {
        put(files);
        let agent = start().await;
        assert!(agent.lists().borrow().is_some(), "the saved list is in use at once");
        let lasting = || {
            agent
                .events()
                .active_conditions()
                .into_iter()
                .find(|one| one.event.code() == "certificate_unusable")
        };
        let condition = eventually("the condition is raised", async || lasting()).await;
        assert!(condition.event.to_string().contains(words), "{}", condition.event);
        put(good.clone());
        reaches(&agent).await;
        assert!(lasting().is_none());
        agent.stop().await;
    }
}

#[tokio::test]
async fn founder_refuses_the_certificate_of_another_controller() {
    let (pki, folder, ports) = (Pki::new(), TempDir::new().unwrap(), Ports::free());
    let peer = format!("https://127.0.0.1:{}", ports.peer);
    let tls = format!("dir = {:?}", pki.directory("controller/2"));
    let config = founder(folder.path(), 1, &[peer], ports, &tls);
    let unit = Unit::start("controller", folder.path(), "controller", &config);
    unit.says("give it the certificate").await;
    assert!(!folder.path().join("controller-1").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_in_plain_text_learns_that_the_port_requires_tls() {
    let cluster = support::controllers::cluster::Cluster::secure(1).await;
    let plain = format!("http://{}", cluster.controllers[0].admin);
    support::fleet::cli(&["cluster", "status"], &plain)
        .await
        .is(1, "requires TLS");
}
