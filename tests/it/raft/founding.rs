//! Formation of a cluster: one founder, after every initial member has answered as blank, and never a second cluster.

use std::net::SocketAddr;

use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::peer::{EnlistRequest, Header, Party};
use pilothouse_raft::{Bootstrap, Node, NodeSettings, RaftRole, Seams};
use pilothouse_storage::Directory;
use tokio::net::TcpListener;
use tonic::Code;

use support::raft::nodes::{Nodes, endpoint, founder};
use support::{SOON, eventually, expect};

async fn listeners(count: usize) -> (Vec<TcpListener>, Vec<SocketAddr>) {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses = listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap())
        .collect();
    (listeners, addresses)
}

fn clusters(nodes: &Nodes) -> Vec<Option<ClusterId>> {
    nodes
        .controllers
        .iter()
        .map(|controller| controller.node().me().cluster.map(|(cluster, _)| cluster))
        .collect()
}

/// Waits until the founder has dialed a member this many times.
async fn wait_for_dials(nodes: &Nodes, from: usize, member: SocketAddr, times: usize) {
    let (from, start) = (
        nodes.controllers[from].port(),
        nodes.network.dials(nodes.controllers[from].port(), member.port()),
    );
    let looked = || nodes.network.dials(from, member.port());
    eventually("the founder has dialed the member", SOON, async || {
        expect(looked() >= start + times, || looked().to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_forms_before_every_initial_member_has_answered() {
    let mut nodes = Nodes::empty();
    let (listeners, addresses) = listeners(3).await;
    let mut listeners = listeners.into_iter();
    nodes.network.cut(addresses[2].port());
    for (id, listener) in (1..=3).zip(&mut listeners) {
        nodes.start(&founder(id, &addresses), listener).await;
    }
    wait_for_dials(&nodes, 0, addresses[2], 4).await;
    assert_eq!(
        clusters(&nodes),
        [None, None, None],
        "two of three form no cluster without the third"
    );
    for controller in &nodes.controllers {
        assert!(
            matches!(&**controller.node().lists().borrow(), ListState::Unknown),
            "unknown, which is not empty"
        );
    }
    nodes.network.heal(addresses[2].port());
    nodes.settled().await;
    let formed = clusters(&nodes);
    assert!(
        formed[0].is_some() && formed.iter().all(|cluster| *cluster == formed[0]),
        "{formed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_forms_with_a_member_of_another_cluster() {
    let mut nodes = Nodes::empty();
    let (mut listeners, addresses) = listeners(3).await;
    // By mistake, the third controller already is a cluster of its own.
    let taken = nodes
        .start(&founder(1, &addresses[2..]), listeners.pop().unwrap())
        .await;
    nodes.settled().await;
    for (id, listener) in (1..).zip(listeners) {
        let mut settings = founder(id, &addresses);
        if let Bootstrap::InitialMembers(members) = &mut settings.bootstrap {
            // It uses the expected name, so that only its cluster can prevent the formation.
            members[2].name = nodes.controllers[taken].node().settings().name.clone();
            members[0].name = "first".parse().unwrap();
            settings.name = members[usize::try_from(id).unwrap() - 1].name.clone();
        }
        nodes.start(&settings, listener).await;
    }
    wait_for_dials(&nodes, 1, addresses[2], 4).await;
    assert_eq!(clusters(&nodes)[1..], [None, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_forms_with_duplicate_router_addresses() {
    // Like three hosts that configure only their peer addresses.
    let mut nodes = Nodes::empty_tuned(|settings| settings.router = vec!["http://127.0.0.1:7002".parse().unwrap()]);
    let (listeners, addresses) = listeners(3).await;
    for (id, listener) in (1..=3).zip(listeners) {
        nodes.start(&founder(id, &addresses), listener).await;
    }
    wait_for_dials(&nodes, 0, addresses[2], 4).await;
    assert_eq!(
        clusters(&nodes),
        [None, None, None],
        "they could never form a valid list"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_lowest_of_the_initial_members_enlists_the_others() {
    let mut nodes = Nodes::empty();
    let (mut listeners, addresses) = listeners(2).await;
    let second = nodes.start(&founder(2, &addresses), listeners.pop().unwrap()).await;
    let mut client = RaftPeerClient::connect(format!("http://{}", addresses[1]))
        .await
        .unwrap();
    let own = nodes.controllers[second].node().me().incarnation.to_bytes().to_vec();
    let party = |id, incarnation| {
        Some(Party {
            id,
            incarnation,
            ..Party::default()
        })
    };
    let mut enlist = async |sender, id, incarnation: &Vec<u8>| {
        let target = party(id, incarnation.clone());
        let sender = party(sender, vec![9; 16]);
        let header = Header {
            cluster_id: vec![7; 16],
            epoch: 1,
            sender,
            target,
            ..Header::default()
        };
        client
            .enlist(EnlistRequest {
                header: Some(header),
                software_version: pilothouse_domain::release::SOFTWARE_VERSION.into(),
            })
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    assert_eq!(
        enlist(3, 2, &own).await,
        Err(Code::FailedPrecondition),
        "3 is not the founder"
    );
    assert_eq!(
        enlist(1, 4, &own).await,
        Err(Code::FailedPrecondition),
        "it is configured as 2"
    );
    assert_eq!(
        enlist(1, 2, &vec![8; 16]).await,
        Err(Code::PermissionDenied),
        "the directory was replaced"
    );
    assert_eq!(clusters(&nodes), [None]);
    assert_eq!(enlist(1, 2, &own).await, Ok(()));
    assert_eq!(clusters(&nodes), [ClusterId::from_slice(&[7; 16])]);
    // A founder that got no answer repeats the request.
    assert_eq!(enlist(1, 2, &own).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_is_a_learner_with_all_data_before_it_votes() {
    let mut nodes = Nodes::found(3).await;
    let newcomer = nodes.newcomer().await;
    let record = nodes.controllers[0]
        .node()
        .identify(&endpoint(nodes.controllers[newcomer].peer), None)
        .await
        .unwrap();
    assert!(record.is_blank() && record.joins && record.id.is_none() && record.last_log.is_none());
    nodes.add(newcomer, 4).await;
    let controller = &nodes.controllers[newcomer];
    assert_eq!(controller.id(), ControllerId::new(4).unwrap());
    controller.becomes(pilothouse_raft::RaftRole::Learner).await;
    // It also applies the earlier entries.
    let voters = eventually(
        "the list contains the learner, because it serves routers",
        SOON,
        || async {
            match &**controller.node().lists().borrow() {
                ListState::Known(list) if list.controllers().len() == 4 => Ok(list.voter_sets()[0].len()),
                other => Err(format!("{other:?}")),
            }
        },
    )
    .await;
    assert_eq!(voters, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_that_waits_to_join_forms_no_cluster() {
    let mut nodes = Nodes::empty();
    let newcomer = nodes.newcomer().await;
    let NodeSettings { bootstrap, .. } = nodes.controllers[newcomer].node().settings().clone();
    assert_eq!(bootstrap, Bootstrap::Join);
    let record = nodes.controllers[newcomer]
        .node()
        .identify(&endpoint(nodes.controllers[newcomer].peer), None)
        .await
        .unwrap();
    assert!(record.is_blank() && record.joins);
    assert_eq!(
        nodes.controllers[newcomer].status().role,
        pilothouse_raft::RaftRole::Blank
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_joins_although_its_enlist_request_is_canceled() {
    let mut nodes = Nodes::found(1).await;
    let place = nodes.newcomer().await;
    let (leader, blank) = (
        nodes.controllers[0].node().clone(),
        nodes.controllers[place].node().clone(),
    );
    let record = leader
        .identify(&endpoint(nodes.controllers[place].peer), None)
        .await
        .unwrap();
    let member = record.member(ControllerId::new(2).unwrap());
    let asking = tokio::spawn(async move { leader.enlist(&member).await });
    // The directory is assigned, but Raft does not run yet.
    let assigned = async {
        while blank.me().id.is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, assigned).await.unwrap();
    asking.abort();
    let runs = async || {
        expect(nodes.controllers[place].status().role != RaftRole::Blank, || {
            "Raft does not run".to_owned()
        })
    };
    eventually("Raft runs", SOON, runs).await;
}

#[tokio::test]
async fn blank_founder_refuses_two_founders_at_one_address() {
    let (_listeners, addresses) = listeners(2).await;
    let settings = NodeSettings {
        peer: vec![endpoint(addresses[0])],
        router: vec![endpoint(addresses[1])],
        admin: vec!["http://127.0.0.3:1".parse().unwrap()],
        ..founder(1, &[addresses[0], addresses[0]])
    };
    let folder = tempfile::tempdir().unwrap();
    let directory = Directory::open(folder.path()).unwrap();
    let refusal = Node::start(settings, directory, Seams::default()).await.err().unwrap();
    let message = refusal.to_string();
    assert!(message.contains(&format!("{} twice", addresses[0])), "{message}");
}
