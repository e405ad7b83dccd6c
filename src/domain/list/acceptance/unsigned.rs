//! Additional checks for lists that no majority of their voters signed.
//!
//! Such lists come over plain text, from clusters with an older feature level, and from clusters with one controller.
//! These checks prevent that a single faulty controller cuts a router off. `check_distance` applies to signed lists
//! too.
//!
//! A list's version is an epoch and an *index*. The index is a position in the Raft log. The epoch changes when the
//! cluster is recovered or restored.
//!
//! Terms: epoch, hold in `guide/concepts.md`.

use super::{Held, HeldList, Offerer, Refusal};
use crate::list::controller_list::{ControllerList, Epoch};

/// Largest increase of the index within an epoch. A cluster does not write that many log entries in years, and repeated
/// increases do not get near the maximum of the index.
pub const INDEX_JUMP_MAX: u64 = 1 << 32;
/// How far an epoch may be ahead of the latest time that the router knows, in seconds: a year. A recovery uses its time
/// as the new epoch.
pub const EPOCH_AHEAD_S_MAX: u64 = 365 * 24 * 60 * 60;

/// Earliest time at which this version can run, in seconds since 1970. It replaces the clock of a device that starts in
/// 1970.
pub const LATEST_TIME_S_MIN: u64 = 1_796_083_200;

/// Applies all checks to a list that `from` offers. `current` is the held list of the same cluster.
pub(super) fn check(
    held: &Held,
    current: Option<&HeldList>,
    from: Offerer,
    offered: &ControllerList,
) -> Result<(), Refusal> {
    if let Offerer::Controller(from) = from
        && offered.retired().contains(&from)
    {
        return Err(Refusal::RetiresOfferer { from });
    }
    check_distance(held, current, offered)?;
    if let Some(current) = current {
        check_offerer(held, &current.list, from, Some(offered.version().epoch))?;
    }
    Ok(())
}

/// Rejects versions that are too high, because the router would reject all later lists after it adopted one. This
/// applies to every rank.
pub(super) fn check_distance(held: &Held, current: Option<&HeldList>, offered: &ControllerList) -> Result<(), Refusal> {
    let version = offered.version();
    let known = held
        .floor
        .map(|floor| floor.version)
        .max(current.map(|current| current.list.version()));
    let jumps = known.is_some_and(|known| {
        known.epoch == version.epoch && version.index.saturating_sub(known.index) > INDEX_JUMP_MAX
    });
    let begins_epoch = known.is_none_or(|known| known.epoch < version.epoch);
    let epoch_s = u64::from(version.epoch.get());
    let is_in_future = held
        .latest_time_s
        .is_some_and(|latest_s| epoch_s > latest_s.saturating_add(EPOCH_AHEAD_S_MAX));
    if jumps || (begins_epoch && is_in_future) {
        return Err(Refusal::TooFarAhead { version });
    }
    Ok(())
}

/// Rejects senders that are not in the held list while a member of that list responds. A removed controller is accepted
/// only with a later epoch, which comes from restoring a snapshot that is older than its removal. `current` is the held
/// list. `epoch` is that of the offered list, or `None` for protocol 1, whose offers have none.
pub(super) fn check_offerer(
    held: &Held,
    current: &ControllerList,
    from: Offerer,
    epoch: Option<Epoch>,
) -> Result<(), Refusal> {
    if let Offerer::Controller(from) = from {
        // This comes first, because the held list may be older than the removal if the newest list was lost.
        let restored = !held.member_answers && epoch.is_some_and(|epoch| epoch > current.version().epoch);
        if held.retired.contains(&from) && !restored {
            return Err(Refusal::Retired { from });
        }
        if current.get(from).is_some() {
            return Ok(());
        }
    }
    if held.member_answers {
        Err(Refusal::Outsider { from })
    } else {
        Ok(())
    }
}
