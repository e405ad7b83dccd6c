//! Checks a controller that is to be added, by an operator or through an invitation. It runs on the leader.
//!
//! A blank controller is recognized by its incarnation, because it has no controller id yet.
//!
//! Terms: blank in `raft/node/mod.rs`; incarnation in `storage/directory/format.rs`.

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::Refusal;
use pilothouse_domain::release::check_window;
use pilothouse_domain::state::ClusterState;
use pilothouse_raft::{Node, PeerRecord};
use pilothouse_rpc::errors::AdminError;

/// How to add a controller again that was in a cluster.
const REJOIN_HINT: &str = "stop it, run `pilothouse controller reset` on its host, and invite that host again; after a \
                           manual setup, instead wipe its data directory, set `join = true` in place of `id` and \
                           `initial_members`, give it a certificate for the next free id (over TLS; `pilothouse cluster \
                           status` shows it), and start it again";

/// Asks the controller at `peer` about itself, checks that it can join, and returns its entry for the membership. This
/// changes nothing.
pub(super) async fn new_member(node: &Node, peer: &Endpoint) -> Result<Member, AdminError> {
    // With `None`, the certificate may be that of any controller, because the id is not known yet.
    let record = node.identify(peer, None).await.map_err(|why| {
        not_addable(
            peer,
            why.to_string(),
            "start the controller there with `join = true`, and name its peer port (listen.peer)",
        )
    })?;
    let known = node.read(|state| {
        let applied = state.membership.as_ref()?;
        applied
            .membership
            .members()
            .find(|member| member.incarnation == record.incarnation)
            .map(|member| member.id)
    });
    if let Some(id) = known {
        return Err(Refusal::AlreadyMember { id }.into());
    }
    let taken = taken_before(node, &record).map_err(|reason| not_addable(peer, reason, REJOIN_HINT))?;
    if !record.joins {
        return Err(not_addable(
            peer,
            "it is not configured to join a cluster".into(),
            "set join = true in its configuration",
        ));
    }
    check_window(&record.software_version).map_err(|too_old| {
        not_addable(
            peer,
            format!("it {too_old}"),
            "install the new version on it, and restart it",
        )
    })?;
    // Its software must support the cluster's feature level and protocols.
    let build = record.announcement(record.id.unwrap_or_else(|| node.read(ClusterState::next_id)));
    let fits = node.read(|state| state.judge_build(&build));
    fits.map_err(|why| not_addable(peer, why.to_string(), &why.hint()))?;
    check_timing(node, &record)
        .map_err(|reason| not_addable(peer, reason, "give every controller the same [raft] settings"))?;
    // The other members will use the addresses that it advertises, so each must lead to this same controller.
    for advertised in &record.peer {
        let responder = node.identify(advertised, record.id).await.map_err(|why| {
            let reason = format!("it advertises {advertised}, where no controller responds ({why})");
            not_addable(peer, reason, "correct advertise.peer")
        })?;
        if responder.incarnation != record.incarnation {
            let reason = format!("it advertises {advertised}, where {} listens", responder.name);
            return Err(not_addable(peer, reason, "correct advertise.peer"));
        }
    }
    // A certificate is valid for one id, so a controller that has one keeps that id. The plan rejects an id that
    // was ever used.
    let id = taken.or(record.id).unwrap_or_else(|| node.read(ClusterState::next_id));
    Ok(record.member(id))
}

fn not_addable(peer: &Endpoint, reason: String, hint: &str) -> AdminError {
    AdminError::NotAddable {
        peer: peer.to_string(),
        reason,
        hint: hint.into(),
    }
}

/// Returns the id from an earlier attempt to add this controller, which failed after the controller had stored that id;
/// `None` for a blank controller. The controller may even have entries of a leader that could not commit, and Raft
/// overwrites those. Fails for a controller of another cluster or epoch, and for a former member, whose id is used.
fn taken_before(node: &Node, record: &PeerRecord) -> Result<Option<ControllerId>, String> {
    let Some((cluster, epoch)) = record.cluster else {
        return Ok(None);
    };
    let is_of_this_cluster = node.me().cluster == Some((cluster, epoch));
    match record.id {
        Some(id) if is_of_this_cluster && !node.read(|state| state.used_ids.contains(&id)) => Ok(Some(id)),
        _ => Err(format!("it already belongs to cluster {cluster}")),
    }
}

/// Rejects a controller whose Raft timing differs from the leader's: a follower with a shorter lease would depose a
/// working leader.
fn check_timing(node: &Node, record: &PeerRecord) -> Result<(), String> {
    let own = node.settings().timing().announced();
    match record.timing {
        Some(theirs) if theirs != own => Err(format!("it runs with {theirs}, the leader with {own}")),
        _ => Ok(()),
    }
}
