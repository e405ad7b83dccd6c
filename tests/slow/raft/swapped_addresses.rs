//! Peer addresses at which the wrong controller responds: members return once the addresses are correct.

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::Step;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use support::raft::nodes::{Nodes, endpoint};
use support::{SOON, eventually, expect};

/// Raft's own connections stay open while every response on them comes from the wrong controller.
#[tokio::test(flavor = "multi_thread")]
async fn members_return_once_swapped_addresses_are_corrected() {
    let nodes = Nodes::found(3).await;
    let followers = nodes.followers().await;
    let ports = [
        nodes.controllers[followers[0]].port(),
        nodes.controllers[followers[1]].port(),
    ];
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
            .map(|from| {
                ports
                    .map(|to| nodes.network.dials(from.port(), to))
                    .iter()
                    .sum::<usize>()
            })
            .sum::<usize>()
    };
    eventually("they were dialed", SOON, async || {
        expect(dials() >= 10, || dials().to_string())
    })
    .await;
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
    eventually("the leader dialed itself", SOON, async || {
        expect(dials() >= 3, || dials().to_string())
    })
    .await;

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
    nodes
        .step(&Step::ReplaceMember(Member {
            peer: vec![endpoint(to)],
            ..member
        }))
        .await;
    all_take_part(nodes).await;
}

async fn all_take_part(nodes: &Nodes) {
    eventually("all take part", SOON, async || {
        let status = nodes.controllers[nodes.leader().await].status();
        expect(
            status.caught_up(Duration::from_secs(1)).count() == nodes.controllers.len(),
            || format!("{status:?}"),
        )
    })
    .await;
}
