//! Decides whether a controller accepts an *enlistment*: the `Enlist` call, with which another controller assigns it an
//! id and a cluster. The header's target has the new id, and the incarnation of the data directory that the sender
//! means. A controller that has a cluster already accepts only a repetition of its assignment.
//!
//! Terms: incarnation in `storage/directory/format.rs`.

use std::net::{IpAddr, SocketAddr};

use crate::errors::EnlistRefusal;
use crate::errors::OldPeer;
use crate::node::Node;
use crate::peers::identity;
use crate::peers::identity::{MembershipView, ParsedHeader, PeerRejected};
use crate::settings::Bootstrap;
use pilothouse_domain::access::Caller;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_proto::peer::Header;
use pilothouse_storage::Assignment;

/// Decides whether this controller accepts an enlistment, and returns its assignment.
pub(super) fn check_enlistment(
    node: &Node,
    caller: &Caller,
    header: Option<&Header>,
) -> Result<Assignment, EnlistRefusal> {
    let ParsedHeader {
        sender,
        target: (id, incarnation),
    } = ParsedHeader::new(header)?;
    if !caller.may_speak_for_controller(sender.id) {
        return Err(PeerRejected::WrongCertificate {
            caller: caller.to_string(),
            id: sender.id,
        }
        .into());
    }
    let me = node.me();
    if incarnation != me.incarnation {
        return Err(PeerRejected::WrongIncarnation {
            id,
            meant: incarnation,
            own: me.incarnation,
        }
        .into());
    }
    let (cluster, epoch) = sender.cluster;
    let assignment = Assignment { cluster, epoch, id };
    if let Some((own_cluster, own_epoch)) = me.cluster {
        if (own_cluster, own_epoch) != sender.cluster || me.id != Some(id) {
            return Err(EnlistRefusal::Taken {
                cluster: own_cluster,
                epoch: own_epoch,
            });
        }
        // The response to an earlier request was lost. The sender must now pass the same checks as any peer.
        let leader = node.live_leader();
        node.read(|state| identity::admit(&me, MembershipView::new(state, leader), caller, header))?;
        return Ok(assignment);
    }
    if let Some(configured) = node.settings().id.filter(|configured| *configured != id) {
        return Err(EnlistRefusal::OtherId {
            configured,
            offered: id,
        });
    }
    // An initial member is enlisted only by the founder, which is the initial member with the lowest id. The founder
    // assigns its own id itself.
    if let Bootstrap::InitialMembers(members) = &node.settings().bootstrap
        && let Some(founder) = members.iter().map(|member| member.id).min()
        && (sender.id != founder || id == founder)
    {
        return Err(EnlistRefusal::NotTheFounder {
            sender: sender.id,
            founder,
        });
    }
    Ok(assignment)
}

/// Refuses the enlistment if it comes from a cluster with a release from before the window.
///
/// Up to version 0.12, a sender states neither its version nor its address. An initial member knows the addresses from
/// its configuration. A controller that joins tries its own peer port on the host `source`, from which the call came.
pub(super) async fn refuse_old_peers(
    node: &Node,
    source: Option<IpAddr>,
    cluster: ClusterId,
) -> Result<(), EnlistRefusal> {
    let settings = node.settings();
    let addresses: Vec<_> = match &settings.bootstrap {
        Bootstrap::InitialMembers(members) => members.iter().map(|member| member.peer.clone()).collect(),
        Bootstrap::Join => settings.peer.iter().filter_map(|own| on_host(own, source?)).collect(),
    };
    match OldPeer::find(node.dialer(), &addresses, Some(cluster)).await {
        Some(old) => Err(EnlistRefusal::TooOld(old)),
        None => Ok(()),
    }
}

fn on_host(address: &Endpoint, host: IpAddr) -> Option<Endpoint> {
    let socket = SocketAddr::new(host.to_canonical(), address.port());
    format!("{}://{socket}", address.scheme().as_str()).parse().ok()
}
