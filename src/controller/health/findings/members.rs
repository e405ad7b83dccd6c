//! Finds members that run on the wrong data: an older copy of their directory, none, or that of another cluster.

use crate::cluster::maintenance::membership;
use pilothouse_ops::events::Finding;
use pilothouse_raft::Node;
use pilothouse_raft::links::Stranger;

pub(super) fn histories(node: &Node) -> Vec<Finding> {
    let kept_out = node
        .rejected_members()
        .into_iter()
        .map(|member| match member.beside_original {
            true => Finding::MemberTwice {
                controller: member.controller,
            },
            false => Finding::MemberWentBack {
                controller: member.controller,
            },
        });
    kept_out
        .chain(
            node.conflicting_leader()
                .map(|leader| Finding::ClusterWentBack { leader }),
        )
        .collect()
}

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
