//! Finds members that run on the wrong data: an older copy of their directory, none, or that of another cluster.

use crate::cluster::maintenance::membership;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::events::Event;
use pilothouse_raft::Node;
use pilothouse_raft::peers::links::Stranger;

/// Finds logs that contradict each other. A member runs on a copy of its directory, instead of the original or
/// beside it, or the leader's log contradicts what this controller has committed.
pub(super) fn histories(node: &Node) -> Vec<Event> {
    let mut found = Vec::new();
    for member in node.rejected_members() {
        let controller = member.controller;
        if member.beside_original {
            let members = node.read(membership);
            let listed = members.member(controller).and_then(|listed| listed.peer.first());
            found.push(Event::MemberTwice {
                controller,
                member: listed.map_or_else(|| "its usual host".to_owned(), Endpoint::authority),
                copy: member
                    .host
                    .map_or_else(|| "another host".to_owned(), |host| host.to_string()),
            });
        } else {
            found.push(Event::MemberWentBack { controller });
        }
    }
    if let Some(leader) = node.conflicting_leader() {
        found.push(Event::ClusterWentBack { leader });
    }
    found
}

/// Finds members at whose address a controller responds that has no data, or that belongs to another cluster.
pub(super) fn strangers(node: &Node) -> Vec<Event> {
    let mut found = Vec::new();
    for member in node.read(membership).members() {
        let controller = member.id;
        let name = member.name.clone();
        match node.links().stranger_at(controller) {
            Some(Stranger::Blank) => found.push(Event::MemberBlank { controller, name }),
            Some(Stranger::OfCluster(cluster)) => found.push(Event::MemberForeign {
                controller,
                name,
                cluster,
            }),
            None => {}
        }
    }
    found
}
