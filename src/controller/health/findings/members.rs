//! Finds members that run on the wrong data: an older copy of their directory, none, or that of another cluster.

use crate::cluster::maintenance::membership;
use pilothouse_ops::events::Finding;
use pilothouse_raft::Node;
use pilothouse_raft::links::Stranger;

/// Finds logs that contradict each other. A member runs on an older copy of its directory, instead of the original or
/// beside it, or the leader's log contradicts what this controller has committed.
pub(super) fn histories(node: &Node) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in node.rejected_members() {
        let controller = member.controller;
        if member.beside_original {
            found.push(Finding::MemberTwice { controller });
        } else {
            found.push(Finding::MemberWentBack { controller });
        }
    }
    if let Some(leader) = node.conflicting_leader() {
        found.push(Finding::ClusterWentBack { leader });
    }
    found
}

/// Finds members at whose address a controller responds that has no data, or that belongs to another cluster.
pub(super) fn strangers(node: &Node) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in node.read(membership).members() {
        let controller = member.id;
        let name = member.name.clone();
        match node.links().stranger_at(controller) {
            Some(Stranger::Blank) => found.push(Finding::MemberBlank { controller, name }),
            Some(Stranger::OfCluster(cluster)) => found.push(Finding::MemberForeign {
                controller,
                name,
                cluster,
            }),
            None => {}
        }
    }
    found
}
