//! Pre-vote and leader transfer are implemented: openraft's defaults for both do nothing, without an error.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use pilothouse_domain::command::Change;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::peer::VoteRequest;
use pilothouse_proto::store::{LogId, Vote};
use pilothouse_raft::{ChangeError, ProposeError, RaftRole};
use tokio::time::{sleep, timeout};

use support::raft::nodes::{Nodes, brisk, registrations, without_elections};
use support::{SOON, STEADY, eventually, expect, hands_over, prepared_transfer};

#[tokio::test(flavor = "multi_thread")]
async fn returning_follower_does_not_depose_the_leader() {
    let nodes = Nodes::found(3).await;
    let (leader, away) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[away]);
    let before = leads.status().term;
    let asks = || nodes.network.dials(follows.port(), leads.port());
    nodes.cut(away);
    let asked = asks();
    // The isolated node asks for votes repeatedly, and no request arrives.
    eventually("it asks for votes", SOON, async || {
        expect(asks() >= asked + 2, || asks().to_string())
    })
    .await;
    assert_eq!(
        follows.status().term,
        before,
        "it raised its term without a majority of pre-votes"
    );

    nodes.heal(away);
    leads.node().propose(registrations("edge", 1, 0)).await.unwrap();
    nodes.caught_up(away, leader).await;
    assert!(leads.status().leads());
    assert_eq!((leads.status().term, follows.status().term), (before, before));
}

/// openraft alone would wait for the lease and then for an election timeout. `tests/timing` checks that it does not.
#[tokio::test(flavor = "multi_thread")]
async fn crashed_leader_is_not_replaced_before_its_lease_ends() {
    let mut nodes = Nodes::found(3).await;
    let crashed = nodes.controllers.remove(nodes.leader().await);
    let began = Instant::now();
    crashed.node().read_barrier(SOON).await.unwrap();
    drop(crashed);
    nodes.leader().await;
    let took = began.elapsed();
    assert!(took > Duration::from_millis(STEADY.election_max_ms / 2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_voter_leads_without_responses() {
    let nodes = Nodes::found(1).await;
    let status = nodes.controllers[0].status();
    assert!(status.leads() && !status.leads_without_answers());
    assert_eq!(
        status.leader_contact_age(),
        Some(Duration::ZERO),
        "also after a long time without writes"
    );
    assert_eq!(nodes.controllers[0].node().live_leader(), status.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfer_does_not_wait_for_the_lease() {
    let nodes = Nodes::tuned(3, without_elections).await;
    let (from, to) = (nodes.leader().await, nodes.followers().await[1]);
    let (from, to) = (&nodes.controllers[from], &nodes.controllers[to]);
    let term = from.status().term;
    timeout(SOON, from.node().transfer_leadership(to.id()))
        .await
        .unwrap()
        .unwrap();
    to.becomes(RaftRole::Leader).await;
    assert_eq!(to.status().term, term + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_is_repeated_until_the_successor_receives_it() {
    let nodes = Nodes::tuned(3, without_elections).await;
    let (leader, heir) = (nodes.leader().await, nodes.followers().await[0]);
    let (from, to) = (&nodes.controllers[leader], &nodes.controllers[heir]);
    nodes.heard_by_the_leader().await;
    let transfer = prepared_transfer(from.node(), to.id()).await;
    nodes.cut(heir);
    let returns = async {
        hands_over(from.node()).await;
        let dials = || nodes.network.dials(from.port(), to.port());
        let before = dials();
        eventually("requests fail", SOON, async || {
            expect(dials() > before + 1, String::new)
        })
        .await;
        nodes.heal(heir);
    };
    let transfer = timeout(SOON, transfer);
    assert_eq!(tokio::join!(transfer, returns).0, Ok(Ok(())));
}

#[tokio::test(flavor = "multi_thread")]
async fn hand_over_asks_one_successor_while_disks_stall() {
    let nodes = Nodes::tuned(3, without_elections).await;
    let node = nodes.controllers[nodes.leader().await].node();
    let followers = nodes.followers().await;
    nodes.heard_by_the_leader().await;
    let term = node.status().term;
    followers.iter().for_each(|at| nodes.controllers[*at].disk.hang());
    let stall = async {
        hands_over(node).await;
        sleep(Duration::from_millis(10 * STEADY.heartbeat_ms)).await;
        let is_saving = |at: &&usize| nodes.controllers[**at].node().sync_times().in_progress.is_some();
        // A new cluster writes entries of its own. A follower that lacks one is saving that, and not a vote.
        let has_log = |at: &&usize| node.status().lag_entries(nodes.controllers[**at].id()) == Some(0);
        let candidates = followers.iter().filter(is_saving).filter(has_log).count();
        followers.iter().for_each(|at| nodes.controllers[*at].disk.release());
        candidates
    };
    let (successor, candidates) = tokio::join!(timeout(SOON, node.hand_over([].into())), stall);
    assert!(candidates <= 1, "two candidates can split the votes");
    successor.unwrap().unwrap();
    assert_eq!(nodes.controllers[nodes.leader().await].status().term, term + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_protects_its_leader_after_a_missed_contact() {
    let nodes = Nodes::found(3).await;
    nodes.starts_known().await;
    let leader = nodes.leader().await;
    let followers = nodes.followers().await;
    let (voter, candidate) = (followers[0], followers[1]);
    let term = nodes.controllers[leader].status().term;
    let grants = async || {
        let request = VoteRequest {
            header: Some(nodes.header(candidate, voter)),
            vote: Some(Vote {
                term: term + 1,
                voted_for: nodes.controllers[candidate].id().get(),
                committed: false,
            }),
            last_log_id: Some(LogId { term, index: 1_000 }),
            ..VoteRequest::default()
        };
        let mut client = nodes.controllers[voter].peer_client().await;
        client.pre_vote(request).await.unwrap().into_inner().granted
    };
    nodes.cut(voter);
    eventually("its lease ends", SOON, async || expect(grants().await, String::new)).await;
    nodes.heal(voter);
    let node = nodes.controllers[leader].node();
    eventually("a write", SOON, || node.propose(registrations("edge", 1, 0))).await;
    nodes.caught_up(voter, leader).await;
    eventually("it refuses again", SOON, async || expect(!grants().await, String::new)).await;
}

/// A reader that held the lock of the status and read it again froze the whole controller, once Raft wrote in between.
#[tokio::test(flavor = "multi_thread")]
async fn status_changes_while_a_reader_looks_at_it() {
    let nodes = Nodes::found(1).await;
    let node = nodes.controllers[nodes.leader().await].node();
    let changes_meanwhile = |seen: &pilothouse_raft::Status| {
        let (node, applied, (changed, change)) = (node.clone(), seen.applied, std::sync::mpsc::sync_channel(1));
        tokio::spawn(async move {
            node.propose(registrations("edge", 1, 0)).await.unwrap();
            changed.send(node.await_status(|now| now.applied > applied).await)
        });
        tokio::task::block_in_place(|| change.recv_timeout(SOON)).unwrap();
        true
    };
    node.await_status(changes_meanwhile).await;
}

/// A new leader has no answer from a follower yet: it waits for the first one, and then writes.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_can_write_at_once() {
    let nodes = Nodes::found(3).await;
    let (mut from, mut to) = (nodes.leader().await, nodes.followers().await[1]);
    for round in 0..10 {
        let successor = nodes.controllers[to].node();
        nodes.caught_up(to, from).await;
        let writing = async {
            successor.await_status(pilothouse_raft::Status::leads).await;
            successor.propose(registrations(&format!("edge-{round}"), 1, 0)).await
        };
        let hand_over = nodes.controllers[from]
            .node()
            .transfer_leadership(nodes.controllers[to].id());
        let (written, handed) = tokio::join!(writing, hand_over);
        handed.unwrap();
        written.unwrap();
        (from, to) = (to, from);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_transfer_to_a_dead_or_unknown_member_or_a_learner() {
    let mut nodes = Nodes::found(3).await;
    let newcomer = nodes.newcomer().await;
    nodes.add(newcomer, 4).await;
    let (leader, dead) = (nodes.leader().await, nodes.followers().await[0]);
    nodes.cut(dead);
    let node = nodes.controllers[leader].node();
    let dead = nodes.controllers[dead].id();
    eventually("the leader notices its silence", SOON, async || {
        let live = node
            .status()
            .live(Duration::from_millis(STEADY.election_max_ms))
            .any(|id| id == dead);
        expect(!live, || "it counts as alive".to_owned())
    })
    .await;
    for unfit in [dead, ControllerId::new(4).unwrap(), ControllerId::new(9).unwrap()] {
        let refused = node.transfer_leadership(unfit).await.unwrap_err();
        assert!(matches!(refused, ChangeError::UnfitSuccessor { .. }), "{refused}");
    }
    let stranger = node.transfer_leadership(ControllerId::new(9).unwrap()).await;
    assert!(stranger.unwrap_err().to_string().ends_with("is not a member"));
    // Writes still succeed.
    node.propose(registrations("edge", 1, 0)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_cannot_read_or_write() {
    let nodes = Nodes::found(3).await;
    let leader = nodes.leader().await;
    let node = nodes.controllers[leader].node();
    node.read_barrier(SOON).await.unwrap();
    nodes.cut(leader);
    let read = node.read_barrier(Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(
        read,
        ProposeError::NoQuorum | ProposeError::Deadline { .. } | ProposeError::NotLeader { .. }
    ));
    // A read through any controller returns the other leader's writes, because it waits for a read barrier.
    let next = nodes.leader_except(&[leader]).await;
    let write = nodes.controllers[next].node().propose(registrations("edge", 1, 0));
    write.await.unwrap();
    nodes.heal(leader);
    nodes.controllers[leader].becomes(RaftRole::Follower).await;
    nodes.caught_up(leader, next).await;
    let refused = node.read_barrier(SOON).await.unwrap_err();
    assert_eq!(
        refused,
        ProposeError::NotLeader {
            leader: Some(nodes.controllers[next].id())
        }
    );
    nodes.controllers[next].node().read_barrier(SOON).await.unwrap();
    assert_eq!(nodes.controllers[next].node().read(|state| state.routers.len()), 1);
}

/// The first response commits an entry, which the leader announces to the other follower. The response of that follower
/// to the entry must not count for the announcement, which is younger than the read.
#[tokio::test(flavor = "multi_thread")]
async fn late_responses_do_not_confirm_a_later_read() {
    // Every round must pass. A single one can miss that order of the responses, and would then prove nothing.
    for _ in 0..3 {
        read_fails_after_late_responses().await;
    }
}

async fn read_fails_after_late_responses() {
    let nodes = Nodes::found(3).await;
    let node = nodes.controllers[nodes.leader().await].node();
    let followers: Vec<_> = nodes
        .followers()
        .await
        .into_iter()
        .map(|at| &nodes.controllers[at])
        .collect();
    let write = || node.propose(Change::Forget("edge".parse().unwrap()));
    let reached = async |index| {
        for follower in &followers {
            timeout(
                SOON,
                follower.node().await_status(|status| status.last_log >= Some(index)),
            )
            .await
            .unwrap();
        }
    };
    let before = write().await.unwrap().0.index;
    reached(before).await;
    followers
        .iter()
        .for_each(|follower| nodes.network.hold_responses(follower.port()));
    let mut written = pin!(write());
    assert!(futures::poll!(&mut written).is_pending());
    reached(before + 1).await;
    followers
        .iter()
        .for_each(|follower| nodes.network.drop_requests(follower.port()));

    let read = node.read_barrier(Duration::from_secs(1)).shared();
    for follower in &followers {
        assert!(!matches!(
            timeout(Duration::from_millis(50), read.clone()).await,
            Ok(Ok(()))
        ));
        nodes.network.release_responses(follower.port());
    }
    assert!(
        read.await.is_err(),
        "no follower has heard from this leader since the read began"
    );
}

/// The only connected majority includes a voter that still hears the old leader.
#[tokio::test(flavor = "multi_thread")]
async fn leader_of_a_minority_hands_over() {
    let nodes = Nodes::tuned(4, brisk).await;
    let leader = nodes.leader().await;
    for far in &nodes.followers().await[1..] {
        nodes
            .network
            .separate(nodes.controllers[leader].port(), nodes.controllers[*far].port());
    }
    nodes.leader_except(&[leader]).await;
}
