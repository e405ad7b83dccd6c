//! Leadership goes only to a voter that has answered since the request, however long the lease is.

use pilothouse_domain::timing::Profile;
use pilothouse_raft::{ChangeError, NodeSettings};

use support::network::Distance;
use support::raft::nodes::{Nodes, registrations};

/// The longest round trip of the profile.
const FAR_APART: Distance = Distance::of(300);

fn far(settings: &mut NodeSettings) {
    *settings = settings.clone().with_timing(Profile::Far.timing());
}

/// Returns the nodes, with the places of the leader, of a voter that has just fallen silent, and of the third voter.
async fn with_a_fresh_loss() -> (Nodes, [usize; 3]) {
    let nodes = Nodes::apart(3, FAR_APART, far).await;
    nodes.heard_by_the_leader().await;
    let leader = nodes.leader().await;
    let followers = nodes.followers().await;
    nodes.cut(followers[0]);
    (nodes, [leader, followers[0], followers[1]])
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_transfer_to_a_voter_that_has_just_died() {
    let (nodes, [leader, dead, alive]) = with_a_fresh_loss().await;
    let node = nodes.controllers[leader].node();
    let refused = node.transfer_leadership(nodes.controllers[dead].id()).await;
    assert!(
        matches!(refused, Err(ChangeError::UnfitSuccessor { .. })),
        "{refused:?}"
    );
    node.propose(registrations("edge", 1, 0)).await.unwrap();
    node.transfer_leadership(nodes.controllers[alive].id()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hands_over_to_no_voter_that_has_just_died() {
    let (nodes, [leader, _, alive]) = with_a_fresh_loss().await;
    let node = nodes.controllers[leader].node();
    let alive = nodes.controllers[alive].id();
    let refused = node.hand_over([alive].into()).await;
    assert!(matches!(refused, Err(ChangeError::NoSuccessor)), "{refused:?}");
    assert_eq!(node.hand_over([].into()).await.unwrap(), alive);
}
