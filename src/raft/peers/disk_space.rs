//! Free disk space of the members, as known to the leader.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use pilothouse_domain::disk_space::{self, Shortage};
use pilothouse_domain::ids::ControllerId;

/// Free space of each member, from its latest response to `Identify`.
#[derive(Debug, Default)]
pub(crate) struct MemberDisks {
    inner: Mutex<Disks>,
}

#[derive(Debug, Default)]
struct Disks {
    free_bytes: BTreeMap<ControllerId, u64>,
    /// The shortages that were found last. A disk that was short needs more space to count as sufficient again.
    short: Vec<Shortage>,
}

impl MemberDisks {
    /// Records the free space of a member; `None` if it did not respond, or its build does not report it.
    pub(crate) fn record(&self, member: ControllerId, free_bytes: Option<u64>) {
        let mut disks = self.inner.lock();
        match free_bytes {
            Some(free_bytes) => disks.free_bytes.insert(member, free_bytes),
            None => disks.free_bytes.remove(&member),
        };
    }

    /// Returns the members whose disks are nearly full, and remembers them for the next call. `own` is this controller
    /// with its free bytes; `None` if those are unknown. Controllers that are not in `members` are forgotten.
    pub(crate) fn shortages(&self, members: &[ControllerId], own: Option<(ControllerId, u64)>) -> Vec<Shortage> {
        let mut disks = self.inner.lock();
        disks.free_bytes.retain(|id, _| members.contains(id));
        disks.free_bytes.extend(own);
        let mut shortages = Vec::new();
        for (id, free_bytes) in &disks.free_bytes {
            let was_short = disks.short.iter().any(|short| short.controller == *id);
            shortages.extend(disk_space::shortage(was_short, [(*id, *free_bytes)]));
        }
        disks.short.clone_from(&shortages);
        shortages
    }
}
