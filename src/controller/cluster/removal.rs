//! How a controller learns that it was removed while it was offline. As long as it hears from no leader, it asks the
//! other voters that it knows, and a majority of them decides.

use std::collections::BTreeSet;
use std::time::Duration;

use super::serving::Serving;
use crate::transport::peers;
use pilothouse_domain::retry::spread;
use pilothouse_ops::join_all;
use pilothouse_raft::Node;

/// Shortest time between two rounds. A random part of the same length is added.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// Longest wait for one response.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Asks until this controller is known to be removed, or stops.
pub(crate) async fn ask_whether_removed(serving: Serving) {
    let node = serving.node();
    while !serving.is_removed() {
        if node.live_leader().is_none() && others_report_removal(node).await {
            serving.remove();
        }
        tokio::time::sleep(ASK_EVERY + spread(ASK_EVERY, node.random())).await;
    }
}

async fn others_report_removal(node: &Node) -> bool {
    let membership = node.read(|state| state.membership.as_ref().map(|applied| applied.membership.clone()));
    let (Some(me), Some(membership)) = (node.me().id, membership) else {
        return false;
    };
    let asked = membership
        .voters()
        .into_iter()
        .filter(|id| *id != me)
        .map(|id| async move { peers::reports_removal(node, id, ANSWERS_WITHIN).await.then_some(id) });
    let reporters: BTreeSet<_> = join_all(asked).await.into_iter().flatten().collect();
    membership.confirms_removal(me, &reporters)
}
