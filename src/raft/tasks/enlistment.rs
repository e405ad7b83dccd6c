//! Decides whether a controller accepts an *enlistment*: the `Enlist` call, with which another controller assigns it an
//! id and a cluster. The header's target has the new id, and the incarnation of the data directory that the sender
//! means. A controller that has a cluster already accepts only a repetition of its assignment.
//!
//! Terms: incarnation in `storage/directory/format.rs`.

use crate::errors::EnlistRefusal;
use crate::node::Node;
use crate::peers::identity;
use crate::peers::identity::{MembershipView, ParsedHeader, PeerRejected};
use crate::settings::Bootstrap;
use pilothouse_domain::access::Caller;
use pilothouse_domain::release::check_window;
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

/// Refuses a sender whose release is from before the window. Releases state their version here since 0.13.
pub(super) fn check_version(version: &str) -> Result<(), EnlistRefusal> {
    if version.is_empty() || check_window(version).is_err() {
        return Err(EnlistRefusal::TooOld);
    }
    Ok(())
}
