//! Trust resets. A router that holds the list of a lost or restored cluster rejects the published one. An operator can
//! have it discard the old list, through any controller that it has a session with, if the router's own configuration
//! allows that.

use std::collections::BTreeSet;

use crate::cluster::member_reports::{GATHER_WITHIN, members};
use crate::list_publisher::ListPublisher;
use crate::transport::peers;
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::ResetTrustResponse;
use pilothouse_proto::relay::RelayResetTrust;
use pilothouse_raft::Node;

/// Offers the published list again to these routers, on every controller.
pub(crate) async fn everywhere(node: &Node, publisher: &ListPublisher, ids: Vec<String>) -> ResetTrustResponse {
    let me = node.me().id;
    let others = node.read(members).into_iter().filter(|id| Some(*id) != me);
    let requests = others.map(async |id| {
        let request = RelayResetTrust {
            header: None,
            ids: ids.clone(),
        };
        (id, peers::ask(node, id, request, GATHER_WITHIN).await)
    });
    let mut offered: BTreeSet<_> = here(publisher, &ids).into_iter().collect();
    let mut unreachable = Vec::new();
    for (id, answer) in join_all(requests).await {
        match answer {
            Ok(answer) => offered.extend(answer.ids),
            Err(_) => unreachable.push(id.get()),
        }
    }
    ResetTrustResponse {
        offered: offered.into_iter().collect(),
        unreachable,
    }
}

/// Offers the list to those of these routers that have a session here, and returns their ids.
pub(crate) fn here(publisher: &ListPublisher, ids: &[String]) -> Vec<String> {
    let mut offered = Vec::new();
    for router in ids.iter().filter_map(|id| RouterId::new(id).ok()) {
        if let Some(session) = publisher.session_of(&router) {
            session.reset_trust();
            offered.push(session.router.to_string());
        }
    }
    offered
}
