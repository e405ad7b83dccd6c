//! No request reaches Raft before its sender is identified: every RPC of the peer protocol against every mismatch.

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse::domain::membership::Member;
use pilothouse::domain::membership_change::Step;
use pilothouse::proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse::proto::peer::{
    AppendRequest, EnlistRequest, Header, Party, SnapshotChunk, SnapshotPieceRequest, TransferLeaderRequest,
    VoteRequest,
};
use pilothouse::proto::store::{LogId, Vote};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::liar::{Liar, Lie};
use super::nodes::{Nodes, endpoint, registrations};
use crate::support::{SOON, eventually, expect};

/// RPCs that require an identity. `Identify` is the request for one.
const GUARDED: &[&str] = &["Append", "Enlist", "PreVote", "Snapshot", "SnapshotPiece", "TransferLeader", "Vote"];

/// Calls one RPC with this header and a vote that loses against every other.
async fn ask(client: &mut RaftPeerClient<Channel>, rpc: &str, header: Option<Header>) -> Result<(), Status> {
    let sender = header.as_ref().and_then(|header| header.sender.as_ref()).map_or(9, |sender| sender.id);
    let vote = Some(Vote { term: 0, voted_for: sender, committed: false });
    match rpc {
        "Append" => {
            let message = AppendRequest { header, vote, ..AppendRequest::default() };
            let mut answers = client.append(tokio_stream::once(message)).await?.into_inner();
            while answers.message().await?.is_some() {}
            Ok(())
        }
        "Enlist" => client.enlist(EnlistRequest { header }).await.map(drop),
        "PreVote" => client.pre_vote(VoteRequest { header, vote, ..VoteRequest::default() }).await.map(drop),
        "Snapshot" => {
            let chunk = SnapshotChunk { header, vote, last: true, ..SnapshotChunk::default() };
            client.snapshot(tokio_stream::once(chunk)).await.map(drop)
        }
        "SnapshotPiece" => {
            let last = Some(LogId::default());
            let piece = SnapshotPieceRequest { header, vote, last, ..SnapshotPieceRequest::default() };
            client.snapshot_piece(piece).await.map(drop)
        }
        "TransferLeader" => {
            let message = TransferLeaderRequest { header, from: vote, ..TransferLeaderRequest::default() };
            client.transfer_leader(message).await.map(drop)
        }
        "Vote" => client.vote(VoteRequest { header, vote, ..VoteRequest::default() }).await.map(drop),
        other => panic!("{other} is not tested here: add it"),
    }
}

#[test]
fn every_rpc_of_the_peer_protocol_is_tested_here() {
    let proto = include_str!("../../../proto/peer.proto");
    let declared = proto.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let mut declared: Vec<_> = declared.filter(|rpc| *rpc != "Identify").collect();
    declared.sort_unstable();
    assert_eq!(declared, GUARDED);
}

fn sent_by(header: &mut Header, id: u64, incarnation: [u8; 16]) {
    header.sender = Some(Party { id, incarnation: incarnation.to_vec(), ..Party::default() });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_rejects_every_wrong_header_before_raft() {
    let mut nodes = Nodes::found(3).await;
    // A controller that was a member before.
    let newcomer = nodes.newcomer().await;
    nodes.add(newcomer, 4).await;
    nodes.step(&Step::RemoveLearner(nodes.controllers[newcomer].id())).await;
    let leader = nodes.leader().await;
    let follower = nodes.followers().await.into_iter().find(|place| *place != newcomer).unwrap();
    nodes.caught_up(follower, leader).await;

    let good = nodes.header(leader, follower);
    let changed = |change: &dyn Fn(&mut Header)| {
        let mut header = good.clone();
        change(&mut header);
        Some(header)
    };
    let retired = nodes.controllers[newcomer].node().me();
    let own = good.target.clone();
    let mismatches = [
        ("no header", None, Code::InvalidArgument),
        ("no cluster", changed(&|header| header.cluster_id.clear()), Code::InvalidArgument),
        ("no epoch", changed(&|header| header.epoch = 0), Code::InvalidArgument),
        ("no sender", changed(&|header| header.sender = None), Code::InvalidArgument),
        ("no target", changed(&|header| header.target = None), Code::InvalidArgument),
        ("another cluster", changed(&|header| header.cluster_id[0] ^= 1), Code::PermissionDenied),
        ("another epoch", changed(&|header| header.epoch += 1), Code::PermissionDenied),
        ("for another id", changed(&|header| header.target.as_mut().unwrap().id = 9), Code::PermissionDenied),
        (
            "for another incarnation",
            changed(&|header| header.target.as_mut().unwrap().incarnation[0] ^= 1),
            Code::PermissionDenied,
        ),
        (
            "a member's other incarnation",
            changed(&|header| header.sender.as_mut().unwrap().incarnation[0] ^= 1),
            Code::PermissionDenied,
        ),
        ("its own id", changed(&|header| header.sender.clone_from(&own)), Code::PermissionDenied),
        ("one that was never a member", changed(&|header| sent_by(header, 9, [9; 16])), Code::PermissionDenied),
        ("a retired id", changed(&|header| sent_by(header, 4, retired.incarnation.to_bytes())), Code::PermissionDenied),
    ];
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[follower].peer))
        .await
        .unwrap();
    let before = nodes.controllers[follower].status();
    for (what, header, code) in mismatches {
        for rpc in GUARDED {
            let refused = ask(&mut client, rpc, header.clone()).await.expect_err(&format!("{rpc} with {what}"));
            // `Enlist` is rejected because the target is a member already, regardless of the sender.
            let expected = refused.code() == code || (*rpc == "Enlist" && refused.code() == Code::FailedPrecondition);
            assert!(expected, "{rpc} with {what}: {refused}");
        }
    }
    let after = nodes.controllers[follower].status();
    assert_eq!((before.term, before.leader), (after.term, after.leader));

    // The requests above were rejected for their headers: with a valid header the same requests succeed.
    for rpc in GUARDED.iter().filter(|rpc| !["Enlist", "Snapshot"].contains(rpc)) {
        ask(&mut client, rpc, Some(good.clone()))
            .await
            .unwrap_or_else(|status| panic!("{rpc}: {status}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_vote_in_the_name_of_another_member() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[follower].peer))
        .await
        .unwrap();
    let header = Some(nodes.header(leader, follower));
    let vote = Some(Vote { term: 1000, voted_for: 77, committed: true });
    let request = VoteRequest { header: header.clone(), vote, ..VoteRequest::default() };
    assert_eq!(client.vote(request.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(client.pre_vote(request).await.unwrap_err().code(), Code::PermissionDenied);
    let message = AppendRequest { header, vote, ..AppendRequest::default() };
    let mut answers = client.append(tokio_stream::once(message)).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::PermissionDenied);
    assert!(nodes.controllers[follower].status().term < 1000);
}

/// Terms that pass if other members elect a leader every second for a year.
const YEAR: u64 = 31_536_000;

#[tokio::test(flavor = "multi_thread")]
async fn rejects_terms_and_indexes_above_their_bounds() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (header, candidate) = (Some(nodes.header(leader, follower)), nodes.controllers[leader].id().get());
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[follower].peer))
        .await
        .unwrap();
    let before = nodes.controllers[follower].status().term;
    let high =
        |term| (Some(Vote { term, voted_for: candidate, committed: true }), Some(LogId { term, index: 1 << 40 }));
    let far = |index| (high(before).0, Some(LogId { term: before, index }));
    for (vote, last) in [high(u64::MAX), high(1 << 62), high(before + 300 * YEAR), far(u64::MAX), far(1 << 62)] {
        let header = || header.clone();
        // Like a leadership transfer, which the lease does not prevent.
        let request = VoteRequest { header: header(), vote, last_log_id: last, leadership_transfer: true };
        let append = AppendRequest { header: header(), vote, prev: last, ..AppendRequest::default() };
        let transfer = TransferLeaderRequest { header: header(), from: vote, to: 9, last_log_id: last };
        let mut answers = client.append(tokio_stream::once(append)).await.unwrap().into_inner();
        let refused = [
            client.vote(request.clone()).await.unwrap_err(),
            client.pre_vote(request).await.unwrap_err(),
            client.transfer_leader(transfer).await.unwrap_err(),
            answers.message().await.unwrap_err(),
        ];
        for refused in refused {
            assert!(refused.code() == Code::InvalidArgument && refused.message().contains("highest"), "{refused}");
        }
    }
    nodes.controllers[leader].node().propose(registrations("edge", 1, 0)).await.unwrap();
    nodes.caught_up(follower, leader).await;
    assert_eq!(nodes.controllers[follower].status().term, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_term_above_its_bound_in_a_response() {
    let nodes = Nodes::found(3).await;
    let before = nodes.controllers[nodes.leader().await].status().term;
    let liar = Liar::start(Lie::Vote(u64::MAX)).await;
    for (place, controller) in nodes.controllers.iter().enumerate() {
        nodes.network.redirect(controller.port(), liar.port);
        nodes.cut(place);
        nodes.heal(place);
    }
    // The leader receives it in responses to its entries, the others in responses to their vote requests.
    for asked in [&liar.appends, &liar.votes] {
        eventually("the liar answers", SOON, async || expect(asked.count() >= 3, || asked.count().to_string())).await;
    }
    nodes.network.correct_redirects();
    eventually("a leader writes", SOON, async || {
        let leader = nodes.leader().await;
        nodes.controllers[leader].node().propose(registrations("edge", 1, 0)).await
    })
    .await;
    let after = nodes.controllers[nodes.leader().await].status().term;
    assert!(after < before + 100, "term {after} after {before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_after_a_year_of_elections() {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (voter, away) = (followers[0], followers[1]);
    nodes.cut(away);
    let (status, candidate) = (nodes.controllers[leader].status(), nodes.controllers[away].id().get());
    let later = status.term + YEAR;
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[voter].peer))
        .await
        .unwrap();
    let request = VoteRequest {
        header: Some(nodes.header(away, voter)),
        vote: Some(Vote { term: later, voted_for: candidate, committed: false }),
        last_log_id: Some(LogId { term: status.term, index: status.last_log.unwrap() + 1_000 }),
        leadership_transfer: true,
    };
    assert!(client.vote(request).await.unwrap().into_inner().granted);
    let next = eventually("a later term has a leader", SOON, async || {
        let leads = |place: &usize| {
            nodes.controllers[*place].status().leads() && nodes.controllers[*place].status().term >= later
        };
        [leader, voter].into_iter().find(leads).ok_or("no leader")
    })
    .await;
    nodes.heal(away);
    let write = async || nodes.controllers[next].node().propose(registrations("edge", 1, 0)).await;
    eventually("it writes", SOON, write).await;
    nodes.caught_up(away, next).await;
    assert!(nodes.controllers[away].status().term >= later);
}

/// Raft's own connections stay open while every response on them comes from the wrong controller.
#[tokio::test(flavor = "multi_thread")]
async fn members_return_once_swapped_addresses_are_corrected() {
    let nodes = Nodes::found(3).await;
    let followers = nodes.followers().await;
    let ports = [nodes.controllers[followers[0]].port(), nodes.controllers[followers[1]].port()];
    nodes.network.redirect(ports[0], ports[1]);
    nodes.network.redirect(ports[1], ports[0]);
    for follower in &followers {
        nodes.cut(*follower);
        nodes.heal(*follower);
    }
    nodes.network.forget_dials();
    let dials = || {
        nodes
            .controllers
            .iter()
            .map(|from| ports.map(|to| nodes.network.dials(from.port(), to)).iter().sum::<usize>())
            .sum::<usize>()
    };
    eventually("they were dialed", SOON, async || expect(dials() >= 10, || dials().to_string())).await;
    nodes.network.correct_redirects();
    all_take_part(&nodes).await;
}

/// The leader reaches itself at the member's address: its own responses must not keep that connection open.
#[tokio::test(flavor = "multi_thread")]
async fn member_moves_through_a_spare_port_while_the_leader_dials_itself() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (controller, port) = (&nodes.controllers[follower], nodes.controllers[leader].port());
    nodes.network.redirect(controller.port(), port);
    nodes.cut(follower);
    nodes.heal(follower);
    nodes.network.forget_dials();
    let dials = || nodes.network.dials(port, controller.port());
    eventually("the leader dialed itself", SOON, async || expect(dials() >= 3, || dials().to_string())).await;

    let spare = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (at_spare, closed) = (spare.local_addr().unwrap(), CancellationToken::new());
    let (node, ends) = (controller.node().clone(), closed.clone());
    tokio::spawn(async move { node.serve_peers(spare, ends.cancelled_owned()).await });
    move_to(&nodes, follower, at_spare).await;
    nodes.network.correct_redirects();
    move_to(&nodes, follower, controller.peer).await;
    closed.cancel();
    all_take_part(&nodes).await;
}

/// Replaces the peer address of a member, and waits until all members take part.
async fn move_to(nodes: &Nodes, place: usize, to: SocketAddr) {
    let id = nodes.controllers[place].id();
    let leader = &nodes.controllers[nodes.leader().await];
    let member = leader
        .node()
        .read(|state| state.membership.as_ref()?.membership.member(id).cloned())
        .unwrap();
    nodes.step(&Step::ReplaceMember(Member { peer: vec![endpoint(to)], ..member })).await;
    all_take_part(nodes).await;
}

async fn all_take_part(nodes: &Nodes) {
    eventually("all take part", SOON, async || {
        let status = nodes.controllers[nodes.leader().await].status();
        expect(status.caught_up(Duration::from_secs(1)).count() == nodes.controllers.len(), || format!("{status:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_a_forged_vote_for_its_leader() {
    let nodes = Nodes::found(3).await;
    let (leader, misled) = (nodes.leader().await, nodes.followers().await[0]);
    // With a complete log, it could end this by winning an election.
    nodes.cut(misled);
    nodes.controllers[leader].node().propose(registrations("edge", 1, 0)).await.unwrap();
    let (status, voted_for) = (nodes.controllers[leader].status(), nodes.controllers[leader].id().get());
    let request = VoteRequest {
        header: Some(nodes.header(leader, misled)),
        vote: Some(Vote { term: status.term + 9, voted_for, committed: false }),
        last_log_id: Some(LogId { term: status.term, index: 1_000 }),
        leadership_transfer: true,
    };
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[misled].peer))
        .await
        .unwrap();
    assert!(client.vote(request).await.unwrap().into_inner().granted);
    nodes.heal(misled);
    nodes.caught_up(misled, leader).await;
    // With debug assertions, openraft would end the leader instead of ignoring the vote.
    let term = || nodes.controllers[leader].status().term;
    eventually("it is in a later term", SOON, async || expect(term() > status.term + 9, || term().to_string())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_a_forged_leader_of_the_same_term() {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (leads, misled) = (&nodes.controllers[leader], followers[0]);
    nodes.cut(misled);
    forge_leadership(&nodes, leader, leads.status().term + 1, misled).await;
    leads.node().transfer_leadership(nodes.controllers[followers[1]].id()).await.unwrap();
    nodes.heal(misled);
    follows_again(&nodes, misled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_takes_no_term_on_the_word_of_one_member() {
    let nodes = Nodes::found(3).await;
    let (leader, misled) = (nodes.leader().await, nodes.followers().await[0]);
    let forged = nodes.controllers[leader].status().term + 9;
    forge_leadership(&nodes, leader, forged, misled).await;
    follows_again(&nodes, misled).await;
    let term = || nodes.controllers[misled].status().term;
    eventually("there was an election", SOON, async || expect(term() > forged, || term().to_string())).await;
}

/// Tells one member that `leader` leads in this term.
async fn forge_leadership(nodes: &Nodes, leader: usize, term: u64, misled: usize) {
    let vote = Some(Vote { term, voted_for: nodes.controllers[leader].id().get(), committed: true });
    let append = AppendRequest { header: Some(nodes.header(leader, misled)), vote, ..AppendRequest::default() };
    let mut client = RaftPeerClient::connect(format!("http://{}", nodes.controllers[misled].peer))
        .await
        .unwrap();
    client
        .append(tokio_stream::once(append))
        .await
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap();
}

async fn follows_again(nodes: &Nodes, member: usize) {
    eventually("the member applies a new write", SOON, async || {
        let _ = nodes.controllers[nodes.leader().await].node().propose(registrations("edge", 1, 0)).await;
        let member = &nodes.controllers[member];
        expect(member.node().read(|state| state.routers.len() == 1), || format!("{:?}", member.status()))
    })
    .await;
}
