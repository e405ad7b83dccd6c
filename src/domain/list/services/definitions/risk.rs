//! Whether a change of a definition could take a service down.

use std::collections::BTreeSet;

use crate::services::Address;

/// A service before or after a change.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    /// The addresses that are not drained.
    pub serving: BTreeSet<Address>,
    pub connecting: BTreeSet<Address>,
    /// Without a check, all pass.
    pub passing: BTreeSet<Address>,
    pub has_check: bool,
    pub has_primary: bool,
    /// The primary, if it passes. Only the situation before has one.
    pub primary: Option<Address>,
}

impl Situation {
    /// Whether clients are served. Checks fail open, so that needs no passing address.
    #[must_use]
    pub fn is_working(&self) -> bool {
        self.primary.is_some() || !self.serving.is_disjoint(&self.connecting)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("it would have no primary any more, so writes could reach replicas")]
    PrimaryEnds,
    #[error("{0} is its primary: switch over first")]
    TakesPrimary(Address),
    #[error("its primary {0} fails this check")]
    PrimaryFails(Address),
    #[error("{0} addresses pass this check, so it does not tell the primary from the others")]
    SeveralPass(usize),
    #[error("none of its addresses would accept connections and pass the check")]
    NoneWorks,
    #[error("it would lose {dropped}, which works, for {added}, which accepts no connections")]
    Exchange { dropped: Address, added: Address },
}

/// The gravest risk of a change.
#[must_use]
pub fn risk(before: &Situation, after: &Situation) -> Option<Risk> {
    if before.has_primary && !after.has_primary {
        return Some(Risk::PrimaryEnds);
    }
    let working = &after.connecting & &after.passing;
    match before.primary.clone() {
        Some(primary) if before.serving.contains(&primary) && !after.serving.contains(&primary) => {
            return Some(Risk::TakesPrimary(primary));
        }
        Some(primary) if !after.passing.contains(&primary) => return Some(Risk::PrimaryFails(primary)),
        None if working.is_disjoint(&after.serving) => return Some(Risk::NoneWorks),
        _ => {}
    }
    // A further equal writer passes too, and says nothing about the check.
    let passing = after.passing.intersection(&before.serving).count();
    let had_primary_check = before.has_check && before.has_primary;
    if after.has_primary && passing > 1 && (!had_primary_check || passing > before.passing.len()) {
        return Some(Risk::SeveralPass(passing));
    }
    let dropped = before
        .serving
        .difference(&after.serving)
        .find(|address| before.connecting.contains(address))?;
    let added = after
        .serving
        .difference(&before.serving)
        .find(|address| !after.connecting.contains(address))?;
    Some(Risk::Exchange {
        dropped: dropped.clone(),
        added: added.clone(),
    })
}
