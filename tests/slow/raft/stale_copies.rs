//! Members that run on older copies of their data directories: neither their requests nor their responses count.

use std::net::Ipv4Addr;
use std::time::Duration;

use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::peer::{AppendRequest, Party, VoteRequest, append_response};
use pilothouse_proto::store::{LogId, Vote};
use pilothouse_raft::RejectedMember;
use tonic::Code;

use super::liar::{Liar, Lie};
use support::raft::nodes::{Nodes, registrations};
use support::{SOON, eventually, expect};

/// A member without a response to the leader for this long does not count as live.
const LIVE_WITHIN: Duration = Duration::from_secs(1);

/// The identity that a second start on a copy of the member's directory would send.
fn copy_of(nodes: &Nodes, member: usize, to: usize) -> Party {
    Party {
        boot: vec![9; 16],
        ..nodes.header(member, to).sender.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_and_reports_requests_of_a_copy() {
    let nodes = Nodes::found(3).await;
    let followers = nodes.followers().await;
    let (member, other) = (followers[0], followers[1]);
    let original = nodes.header(member, other);
    let mut copy = original.clone();
    copy.sender = Some(copy_of(&nodes, member, other));
    let id = nodes.controllers[member].id();
    let client = nodes.controllers[other].peer_client().await;
    let ask = async |header| {
        let vote = Some(Vote {
            term: 0,
            voted_for: id.get(),
            committed: false,
        });
        let request = VoteRequest {
            header: Some(header),
            vote,
            ..VoteRequest::default()
        };
        client.clone().pre_vote(request).await.map(drop)
    };
    let named = [RejectedMember {
        controller: id,
        beside_original: true,
        host: Some(Ipv4Addr::LOCALHOST.into()),
    }];
    eventually("the copy is reported", SOON, async || {
        let refused = ask(copy.clone()).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
        // Until the voter has seen the original's start, its call back refuses the copy with another message.
        expect(refused.message().contains("older copy"), || refused.to_string())?;
        if nodes.controllers[other].node().rejected_members() == named {
            Ok(())
        } else {
            Err("it is not reported".to_owned())
        }
    })
    .await;
    ask(original).await.expect("the original is still accepted");
}

/// Whether exactly this member is rejected, without an original beside it. Its host is known only once it asks for votes.
fn is_only_kept_out(rejected: &[RejectedMember], id: ControllerId) -> bool {
    matches!(rejected, [member] if member.controller == id && !member.beside_original)
}

/// Puts a liar in the place of a follower. Returns the places of the leader and the follower.
async fn replace(nodes: &Nodes, lie: impl FnOnce(usize, usize) -> Lie) -> (usize, usize, Liar) {
    let (leader, replaced) = (nodes.leader().await, nodes.followers().await[0]);
    nodes.caught_up(replaced, leader).await;
    let liar = Liar::start(lie(leader, replaced)).await;
    nodes.network.redirect(nodes.controllers[replaced].port(), liar.port);
    nodes.cut(replaced);
    nodes.heal(replaced);
    (leader, replaced, liar)
}

#[tokio::test(flavor = "multi_thread")]
async fn does_not_count_responses_of_a_copy() {
    let nodes = Nodes::found(3).await;
    let (leader, replaced, liar) = replace(&nodes, |leader, replaced| {
        Lie::Matches(copy_of(&nodes, replaced, leader))
    })
    .await;
    let id = nodes.controllers[replaced].id();
    eventually("the copy does not count", SOON, async || {
        let live = nodes.controllers[leader]
            .status()
            .live(LIVE_WITHIN)
            .any(|live| live == id);
        let named = is_only_kept_out(&nodes.controllers[leader].node().rejected_members(), id);
        expect(liar.appends.count() > 0 && !live && named, || {
            format!("{:?}", nodes.controllers[leader].status())
        })
    })
    .await;
    nodes.controllers[leader]
        .node()
        .propose(registrations("edge", 1, 0))
        .await
        .unwrap();
}

/// As after a virtual machine was reset to a snapshot of its memory and disk: the process continues with the same boot
/// id.
#[tokio::test(flavor = "multi_thread")]
async fn does_not_count_a_member_that_lost_acknowledged_entries() {
    let nodes = Nodes::found(3).await;
    let first = &nodes.controllers[nodes.leader().await];
    let announced = async || expect(first.node().read(|state| state.announcements.len()) == 3, String::new);
    eventually("all starts are in the log", SOON, announced).await;
    let term = first.status().term;
    let (leader, replaced, _liar) = replace(&nodes, |_, _| Lie::Lacks).await;
    let id = nodes.controllers[replaced].id();
    eventually("it is reported", SOON, async || {
        let kept_out = nodes.controllers[leader].node().rejected_members();
        expect(is_only_kept_out(&kept_out, id), || format!("{kept_out:?}"))
    })
    .await;
    nodes.controllers[leader]
        .node()
        .propose(registrations("edge", 1, 0))
        .await
        .unwrap();
    assert_eq!(nodes.controllers[leader].status().term, term);
    // The third member has not seen the loss. It keeps the member out even when that looks whole again.
    let third = &nodes.controllers[3 - leader - replaced];
    eventually("the log has the loss", SOON, async || {
        let start = third.node().read(|state| state.started(id));
        expect(start.is_some_and(|start| start.number == u64::MAX), || {
            format!("{start:?}")
        })
    })
    .await;
    nodes.network.correct_redirects();
    eventually("the third member keeps it out", SOON, async || {
        let kept_out = third.node().rejected_members();
        expect(kept_out.iter().any(|one| one.controller == id), || {
            format!("{kept_out:?}")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_leader_that_contradicts_committed_entries() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    nodes.controllers[leader]
        .node()
        .propose(registrations("edge", 3, 0))
        .await
        .unwrap();
    nodes.caught_up(follower, leader).await;
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    assert_eq!(follows.node().conflicting_leader(), None);
    let before = follows.status();
    let committed = follows.node().read(|state| state.applied).unwrap();
    let mut client = follows.peer_client().await;
    // The last committed index, and the one before it.
    for index in [committed.index, committed.index - 1] {
        let message = AppendRequest {
            header: Some(nodes.header(leader, follower)),
            vote: Some(Vote {
                term: before.term,
                voted_for: leads.id().get(),
                committed: true,
            }),
            prev: Some(LogId {
                term: committed.term - 1,
                index,
            }),
            ..AppendRequest::default()
        };
        let mut answers = client.append(tokio_stream::once(message)).await.unwrap().into_inner();
        let refused = answers.message().await.unwrap_err();
        assert!(refused.message().contains("committed here at index"), "{refused}");
        assert_eq!(follows.node().conflicting_leader(), Some(leads.id()));
    }
    assert!(follows.status().last_log >= before.last_log, "nothing was removed");
}

/// The deposed leader may have uncommitted entries, and does not know yet that it was deposed.
#[tokio::test(flavor = "multi_thread")]
async fn answers_a_deposed_leader_with_the_newer_term() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    nodes.caught_up(follower, leader).await;
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    let committed = follows.node().read(|state| state.applied).unwrap();
    let message = AppendRequest {
        header: Some(nodes.header(leader, follower)),
        vote: Some(Vote {
            term: 0,
            voted_for: leads.id().get(),
            committed: true,
        }),
        prev: Some(LogId {
            term: 0,
            index: committed.index,
        }),
        ..AppendRequest::default()
    };
    let mut client = follows.peer_client().await;
    let answer = client
        .append(tokio_stream::once(message))
        .await
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap();
    assert!(matches!(
        answer.unwrap().kind,
        Some(append_response::Kind::HigherVote(_))
    ));
    assert_eq!(follows.node().conflicting_leader(), None);
}

/// Only the first message of a stream names the sender's earlier boots.
#[tokio::test(flavor = "multi_thread")]
async fn accepts_every_message_of_a_restarted_leader() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    let message = |names_earlier: bool| {
        let mut header = nodes.header(leader, follower);
        let sender = header.sender.as_mut().unwrap();
        sender.start += 1;
        sender
            .earlier_boots
            .push(std::mem::replace(&mut sender.boot, vec![7; 16]));
        if !names_earlier {
            sender.earlier_boots.clear();
        }
        let vote = Vote {
            term: leads.status().term,
            voted_for: leads.id().get(),
            committed: true,
        };
        AppendRequest {
            header: Some(header),
            vote: Some(vote),
            ..AppendRequest::default()
        }
    };
    let mut client = follows.peer_client().await;
    let messages = tokio_stream::iter([message(true), message(false), message(false)]);
    let mut answers = client.append(messages).await.unwrap().into_inner();
    for number in 0..3 {
        assert!(answers.message().await.unwrap().is_some(), "answer {number}");
    }
    assert_eq!(follows.node().conflicting_leader(), None);
}

/// Otherwise a restart of all controllers would lose the record of earlier starts.
#[tokio::test(flavor = "multi_thread")]
async fn starts_are_recorded_in_the_log_from_level_four_on() {
    let nodes = Nodes::found_at(3, FeatureLevel::ONE).await;
    let leader = nodes.leader().await;
    let started = |controller: usize| {
        let of = |other: &usize| {
            nodes.controllers[controller]
                .node()
                .read(|state| state.started(nodes.controllers[*other].id()))
                .is_some()
        };
        (0..3).filter(of).count()
    };
    eventually("the level is raised", SOON, async || {
        assert_eq!(started(leader), 0, "older builds can read the log below that level");
        match nodes.controllers[leader]
            .node()
            .propose(Change::Raise(FeatureLevel::FOUR))
            .await
        {
            Ok((_, Outcome::Raised(FeatureLevel::FOUR))) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    for controller in 0..3 {
        eventually("all are announced", SOON, async || {
            expect(started(controller) == 3, || started(controller).to_string())
        })
        .await;
    }
}
