//! No request reaches Raft before its sender is identified: every RPC of the peer protocol against every mismatch.

use pilothouse_domain::membership_change::Step;
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::peer::{
    AppendRequest, EnlistRequest, Header, Party, SnapshotPieceRequest, TransferLeaderRequest, VoteRequest,
};
use pilothouse_proto::store::{LogId, Vote};
use tonic::transport::Channel;
use tonic::{Code, Status};

use support::raft::nodes::Nodes;

/// RPCs that require an identity. `Identify` is the request for one.
const GUARDED: &[&str] = &["Append", "Enlist", "PreVote", "SnapshotPiece", "TransferLeader", "Vote"];

/// Calls one RPC with this header and a vote that loses against every other.
async fn ask(client: &mut RaftPeerClient<Channel>, rpc: &str, header: Option<Header>) -> Result<(), Status> {
    let sender = header
        .as_ref()
        .and_then(|header| header.sender.as_ref())
        .map_or(9, |sender| sender.id);
    let vote = Some(Vote {
        term: 0,
        voted_for: sender,
        committed: false,
    });
    match rpc {
        "Append" => {
            let message = AppendRequest {
                header,
                vote,
                ..AppendRequest::default()
            };
            let mut answers = client.append(tokio_stream::once(message)).await?.into_inner();
            while answers.message().await?.is_some() {}
            Ok(())
        }
        "Enlist" => client
            .enlist(EnlistRequest {
                header,
                software_version: pilothouse_domain::release::SOFTWARE_VERSION.into(),
            })
            .await
            .map(drop),
        "PreVote" => client
            .pre_vote(VoteRequest {
                header,
                vote,
                ..VoteRequest::default()
            })
            .await
            .map(drop),
        "SnapshotPiece" => {
            let last = Some(LogId::default());
            let piece = SnapshotPieceRequest {
                header,
                vote,
                last,
                ..SnapshotPieceRequest::default()
            };
            client.snapshot_piece(piece).await.map(drop)
        }
        "TransferLeader" => {
            let message = TransferLeaderRequest {
                header,
                from: vote,
                ..TransferLeaderRequest::default()
            };
            client.transfer_leader(message).await.map(drop)
        }
        "Vote" => client
            .vote(VoteRequest {
                header,
                vote,
                ..VoteRequest::default()
            })
            .await
            .map(drop),
        other => panic!("{other} is not tested here: add it"),
    }
}

#[test]
fn every_rpc_of_the_peer_protocol_is_tested_here() {
    let proto = include_str!("../../../proto/peer.proto");
    let declared = proto
        .lines()
        .filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let mut declared: Vec<_> = declared.filter(|rpc| *rpc != "Identify").collect();
    declared.sort_unstable();
    assert_eq!(declared, GUARDED);
}

fn sent_by(header: &mut Header, id: u64, incarnation: [u8; 16]) {
    header.sender = Some(Party {
        id,
        incarnation: incarnation.to_vec(),
        ..Party::default()
    });
}

/// Variations of a valid header, each with its fault and the code that rejects it. Controller 4 is retired.
fn wrong_headers(good: &Header, retired_incarnation: [u8; 16]) -> Vec<(&'static str, Option<Header>, Code)> {
    let changed = |code, what, change: &dyn Fn(&mut Header)| {
        let mut header = good.clone();
        change(&mut header);
        (what, Some(header), code)
    };
    let invalid = |what, change: &dyn Fn(&mut Header)| changed(Code::InvalidArgument, what, change);
    let denied = |what, change: &dyn Fn(&mut Header)| changed(Code::PermissionDenied, what, change);
    vec![
        ("no header", None, Code::InvalidArgument),
        invalid("no cluster", &|header| header.cluster_id.clear()),
        invalid("no epoch", &|header| header.epoch = 0),
        invalid("no sender", &|header| header.sender = None),
        invalid("no target", &|header| header.target = None),
        denied("another cluster", &|header| header.cluster_id[0] ^= 1),
        denied("another epoch", &|header| header.epoch += 1),
        denied("for another id", &|header| header.target.as_mut().unwrap().id = 9),
        denied("for another incarnation", &|header| {
            header.target.as_mut().unwrap().incarnation[0] ^= 1
        }),
        denied("a member's other incarnation", &|header| {
            header.sender.as_mut().unwrap().incarnation[0] ^= 1
        }),
        denied("its own id", &|header| header.sender.clone_from(&good.target)),
        denied("one that was never a member", &|header| sent_by(header, 9, [9; 16])),
        denied("a retired id", &|header| sent_by(header, 4, retired_incarnation)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_rejects_every_wrong_header_before_raft() {
    let mut nodes = Nodes::found(3).await;
    // A controller that was a member before.
    let newcomer = nodes.newcomer().await;
    nodes.add(newcomer, 4).await;
    nodes.step(&Step::RemoveLearner(nodes.controllers[newcomer].id())).await;
    let leader = nodes.leader().await;
    let follower = nodes
        .followers()
        .await
        .into_iter()
        .find(|place| *place != newcomer)
        .unwrap();
    nodes.caught_up(follower, leader).await;

    let good = nodes.header(leader, follower);
    let retired = nodes.controllers[newcomer].node().me();
    let mut client = nodes.controllers[follower].peer_client().await;
    let before = nodes.controllers[follower].status();
    for (what, header, code) in wrong_headers(&good, retired.incarnation.to_bytes()) {
        for rpc in GUARDED {
            let refused = ask(&mut client, rpc, header.clone())
                .await
                .expect_err(&format!("{rpc} with {what}"));
            // `Enlist` is rejected because the target is a member already, regardless of the sender.
            let expected = refused.code() == code || (*rpc == "Enlist" && refused.code() == Code::FailedPrecondition);
            assert!(expected, "{rpc} with {what}: {refused}");
        }
    }
    let after = nodes.controllers[follower].status();
    assert_eq!((before.term, before.leader), (after.term, after.leader));

    // The requests above were rejected for their headers: with a valid header the same requests succeed.
    for rpc in GUARDED.iter().filter(|rpc| **rpc != "Enlist") {
        ask(&mut client, rpc, Some(good.clone()))
            .await
            .unwrap_or_else(|status| panic!("{rpc}: {status}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_vote_in_the_name_of_another_member() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let mut client = nodes.controllers[follower].peer_client().await;
    let header = Some(nodes.header(leader, follower));
    let vote = Some(Vote {
        term: 1000,
        voted_for: 77,
        committed: true,
    });
    let request = VoteRequest {
        header: header.clone(),
        vote,
        ..VoteRequest::default()
    };
    assert_eq!(
        client.vote(request.clone()).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    assert_eq!(
        client.pre_vote(request).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    let message = AppendRequest {
        header,
        vote,
        ..AppendRequest::default()
    };
    let mut answers = client.append(tokio_stream::once(message)).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::PermissionDenied);
    assert!(nodes.controllers[follower].status().term < 1000);
}
