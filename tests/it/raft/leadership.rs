//! A leader that has lost its majority steps down, so that the voters which it still reaches can elect another.

use pilothouse_raft::RaftRole;

use support::raft::nodes::{Nodes, registrations};

#[tokio::test(flavor = "multi_thread")]
async fn leader_does_not_count_one_voter_for_others_whose_names_lead_to_it() {
    let nodes = Nodes::found(5).await;
    nodes.heard_by_the_leader().await;
    let leader = &nodes.controllers[nodes.leader().await];
    let followers = nodes.followers().await;
    let remaining = nodes.controllers[followers[0]].port();
    let lose = |place: usize| {
        nodes.network.redirect(nodes.controllers[place].port(), remaining);
        nodes.cut(place);
    };

    // Three of five voters are left, so the wrong responses do no harm.
    lose(followers[1]);
    lose(followers[2]);
    leader.node().propose(registrations("edge", 1, 0)).await.unwrap();

    lose(followers[3]);
    leader.becomes(RaftRole::Follower).await;
}
