//! Checks the initial membership of a new cluster like any later one, before anything is written.
//!
//! An invalid initial membership could not be repaired: no router would be served without a list, and every later
//! change would be checked together with the same invalid records.

use std::collections::BTreeSet;

use super::{Judge, Refusal, check_list, check_record};
use crate::identity::ids::ControllerId;
use crate::list::controller_list::{AppliedFacts, ClusterIdentity};
use crate::list::membership::{Member, Membership};

/// Why the controllers cannot found a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the initial members cannot form a cluster{}: {reason}; {}",
    about.map_or_else(String::new, |id| format!(", because of controller {id}")),
    reason.hint()
)]
pub struct Unfoundable {
    /// The controller with the invalid record; `None` if the records are invalid together.
    pub about: Option<ControllerId>,
    /// The rule that the records violate.
    pub reason: Refusal,
}

/// Creates the first membership, in which all initial members are voters. `judge` says whether routers would accept its
/// list.
///
/// # Errors
/// Returns [`Unfoundable`] if two controllers share a name or an endpoint, one lacks an endpoint, or routers would
/// reject the list.
pub fn found(identity: &ClusterIdentity, members: Vec<Member>, judge: &Judge<'_>) -> Result<Membership, Unfoundable> {
    let voters: BTreeSet<_> = members.iter().map(|member| member.id).collect();
    let mut membership = Membership::new(vec![voters.clone()], []);
    for member in members {
        check_record(&membership, &member).map_err(|reason| Unfoundable {
            about: Some(member.id),
            reason,
        })?;
        membership = membership.with_member(member);
    }
    // The membership has no log entry yet, so its list is checked with the position 0.
    let applied = AppliedFacts {
        identity: Some(identity),
        term: 0,
        log_index: 0,
        used_ids: &voters,
        previous_log_index: None,
    };
    check_list(&membership, applied, judge).map_err(|reason| Unfoundable { about: None, reason })?;
    Ok(membership)
}
