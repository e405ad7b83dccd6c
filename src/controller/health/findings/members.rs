//! Finds members that run on older copies of their data directories, and a leader that continues from one.

use pilothouse_ops::events::Finding;
use pilothouse_raft::Node;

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
