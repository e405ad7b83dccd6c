//! How current this controller's view of the cluster is. Responses to operators' reads, such as the cluster's status,
//! include it, because a controller that is cut off may respond from an outdated state.

use std::time::Duration;

use super::serving::Serving;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::millis;
use pilothouse_proto::admin;
use pilothouse_rpc::view::Respondent;

/// A leader that no majority confirms within this time may have been deposed: its followers would look for another one
/// by then.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

/// The role of this controller in its response, and the leader that it knows.
#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(crate) respondent: Respondent,
    /// The leader, if it responds at this moment.
    pub(crate) leader: Option<ControllerId>,
    /// The view as it is sent to the operator.
    pub(crate) wire: admin::View,
}

impl View {
    /// The current view. A leader has a majority confirm that it leads, which takes one round trip.
    pub(crate) async fn of(serving: &Serving) -> Self {
        let node = serving.node();
        let me = node.me();
        let leads = node.status().leads();
        let confirmed = leads && node.read_barrier(CONFIRMED_WITHIN).await.is_ok();
        // A leader that no majority confirms would name itself here, which does not count.
        let other_leader = node.live_leader().filter(|leader| Some(*leader) != me.id);
        let (respondent, leader) = match (me.cluster, other_leader) {
            // A blank controller belongs to no cluster yet.
            (None, _) => (Respondent::Blank, None),
            _ if serving.is_removed() => (Respondent::Removed, None),
            _ if confirmed => (Respondent::Leader, me.id),
            (_, Some(leader)) => (Respondent::Follower, Some(leader)),
            (_, None) => (Respondent::WithoutLeader, None),
        };
        let heard = node.status().leader_contact_age();
        let wire = admin::View {
            controller: me.id.map_or(0, ControllerId::get),
            respondent: respondent.as_str().to_owned(),
            leader_heard_ms: heard.map(millis),
        };
        Self {
            respondent,
            leader,
            wire,
        }
    }
}
