//! Members that lie, signing with their real keys: to routers, and to other controllers.

use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::admin::AddMember;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::relay::EndorseRequest;
use pilothouse_proto::relay::relay_client::RelayClient;
use pilothouse_proto::router::listed_controller::Role;
use pilothouse_proto::router::{ControllerList, Endorsement};
use pilothouse_proto::store::EndorsedList;
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use pilothouse_rpc::list_codec;
use prost::Message as _;
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, eventually};
use support::fleet::run;
use support::pki::Pki;

/// The version, rank and signers of the list that a controller publishes.
fn published(cluster: &Cluster, controller: usize) -> (String, Rank, usize) {
    let newest = cluster.controllers[controller].running().publisher().newest().unwrap();
    let held = newest.held();
    (held.list.version().to_string(), held.rank, held.signers.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn lying_controller_misleads_no_router() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let pki = cluster.pki.as_ref().unwrap();
    let mut agents = Vec::new();
    for id in ["edge-1", "edge-2"] {
        // One session is with the lying controller.
        let file = RouterFile {
            sessions: Some(3),
            ..cluster.router_file(id, &data, [0])
        };
        agents.push(
            Agent::start(file.validate().unwrap(), AgentParts::default())
                .await
                .unwrap(),
        );
    }
    let holds = async |what: &str, controllers: usize| {
        for agent in &agents {
            eventually(what, async || {
                let held = agent.status().borrow().held.clone()?;
                (held.rank == Rank::Majority && held.controllers.len() == controllers).then_some(())
            })
            .await;
        }
    };
    holds("routers hold the signed list", 3).await;

    let (at, tls) = (cluster.controllers[2].router.to_string(), pki.directory("controller/3"));
    cluster.stop(2).await;
    let lie = [
        "conformance",
        "liar",
        "--listen",
        &at,
        "--routers",
        "2",
        "--within",
        "60",
        "--tls-dir",
    ];
    let report = run(&[&lie[..], &[tls.to_str().unwrap()]].concat(), &[]).await;
    assert_eq!(report.code, 0, "{report:?}");
    assert!(
        report.out.contains("others-removed") && report.out.contains("refused by 2 (unendorsed)"),
        "{report:?}"
    );

    // A change that the others agree on still arrives.
    cluster.change(0, Change::Remove(3)).await.unwrap();
    holds("routers follow the cluster", 2).await;
    for agent in agents {
        agent.stop().await;
    }
}

/// Sends a request from one member to another, with the sender's own certificate.
async fn endorse(cluster: &Cluster, from: usize, to: usize, request: EndorseRequest) -> Vec<Endorsement> {
    let node = cluster.controllers[from].running().node().clone();
    let (member, channel) = node.channel_to(cluster.controllers[to].id().unwrap()).unwrap();
    let request = EndorseRequest {
        header: Some(node.header_to(&member)),
        ..request
    };
    RelayClient::new(channel)
        .endorse(request)
        .await
        .unwrap()
        .into_inner()
        .endorsements
}

#[tokio::test(flavor = "multi_thread")]
async fn member_signs_only_for_itself_and_only_committed_lists() {
    let (cluster, foreign) = (Cluster::secure(3).await, Pki::new());
    let good = eventually("all three have signed", async || {
        Some(published(&cluster, 0)).filter(|(_, _, signers)| *signers == 3)
    })
    .await;
    let newest = cluster.controllers[0].running().publisher().newest().unwrap();
    let list = newest.encoding(ProtocolVersion::STRUCTURED).bytes.clone();
    let pki = cluster.pki.as_ref().unwrap();
    let by = |pki: &Pki, signer: &str, bytes: &[u8]| {
        list_codec::endorsement_to_wire(&pki.security(signer).store().unwrap().current().endorse(bytes).unwrap())
    };
    let before = endorse(&cluster, 1, 0, EndorseRequest::default()).await;
    assert!(before.is_empty(), "it returns nothing without a request for its list");
    pki.issue("controller/2");
    let in_anothers_name = Endorsement {
        controller_id: 3,
        ..by(pki, "controller/2", &list)
    };
    for (what, own) in [
        ("of other bytes", by(pki, "controller/2", b"another list")),
        ("by an untrusted issuer", by(&foreign, "controller/2", &list)),
        ("in another's name", in_anothers_name),
    ] {
        let request = EndorseRequest {
            list: Some(list_codec::digest_to_wire(newest.held().digest)),
            own: Some(own.clone()),
            ..Default::default()
        };
        let gathered = endorse(&cluster, 1, 0, request).await;
        assert!(
            gathered.len() == 3 && !gathered.contains(&own),
            "a signature {what} was accepted"
        );
    }
    assert_eq!(published(&cluster, 0), good);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_member_cannot_make_others_publish_its_list() {
    let mut cluster = Cluster::secure(1).await;
    let learner = cluster.newcomer("controller-2").await;
    let peer = cluster.at(cluster.controllers[learner].peer).to_string();
    cluster.change(0, Change::Add(AddMember { peer })).await.unwrap();
    cluster.serves(learner).await;
    let good = published(&cluster, 0);
    assert_eq!(good.1, Rank::Single);
    let pki = cluster.pki.as_ref().unwrap();
    let newest = cluster.controllers[0].running().publisher().newest().unwrap();
    let mut list = ControllerList::decode(newest.encoding(ProtocolVersion::STRUCTURED).bytes.clone()).unwrap();
    list.version.as_mut().unwrap().index += 1_000;
    list.controllers.retain(|controller| controller.id == 2);
    list.controllers[0].role = Role::Voter.into();
    list.voter_sets[0].ids = vec![2];
    list.retired_ids = vec![1];
    let list = list.encode_to_vec();
    let own = list_codec::endorsement_to_wire(
        &pki.security("controller/2")
            .store()
            .unwrap()
            .current()
            .endorse(&list)
            .unwrap(),
    );
    let bridge = vec![EndorsedList {
        list,
        endorsements: vec![own],
    }];
    endorse(
        &cluster,
        learner,
        0,
        EndorseRequest {
            bridge,
            ..Default::default()
        },
    )
    .await;
    assert_eq!(
        published(&cluster, 0),
        good,
        "it published a list that a single member invented"
    );
}
