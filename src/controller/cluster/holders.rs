//! Counts the sessions of the whole cluster in which the router holds a certain list, or a newer one.

use super::leader::LIVE_WITHIN;
use super::member_reports::GATHER_WITHIN;
use crate::list_publisher::ListPublisher;
use crate::transport::peers;
use pilothouse_ops::join_all;
use pilothouse_raft::Node;

/// How far a list has spread among the sessions of the controllers that respond.
pub(crate) struct HolderCount {
    pub(crate) sessions: u64,
    /// The sessions in which the router holds that list or a newer one.
    pub(crate) holders: u64,
    /// Whether every member has responded. A controller that is silent for a moment still has its sessions, which the
    /// two numbers then lack.
    pub(crate) is_complete: bool,
}

pub(crate) async fn count_holders(node: &Node, publisher: &ListPublisher, index: u64) -> HolderCount {
    let raft = node.status();
    let others = raft.live(LIVE_WITHIN).filter(|id| Some(*id) != raft.id);
    let answers = join_all(others.map(|id| peers::holders(node, id, index, GATHER_WITHIN))).await;
    let members = node.read(|state| {
        state
            .membership
            .as_ref()
            .map_or(0, |known| known.membership.members().count())
    });
    let mut count = HolderCount {
        sessions: publisher.session_count() as u64,
        holders: publisher.holders(index),
        is_complete: answers.iter().flatten().count() + 1 >= members,
    };
    for (sessions, holders) in answers.into_iter().flatten() {
        count.sessions += sessions;
        count.holders += holders;
    }
    count
}
