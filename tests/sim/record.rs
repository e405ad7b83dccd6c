//! Everything that clients and observers saw. The invariants judge it.

use std::collections::{BTreeMap, BTreeSet};

use pilothouse_domain::endorsement::Rank;
use pilothouse_proto::admin::StatusResponse;
use pilothouse_proto::router::{ControllerList, FlatList};

/// Epoch and index of a list.
pub(crate) type Version = (u32, u64);

#[derive(Default)]
pub(crate) struct Record {
    pub(crate) counts: BTreeMap<String, u64>,
    /// Lists that honest controllers sent, by digest.
    pub(crate) lists: BTreeMap<String, ControllerList>,
    pub(crate) flat_lists: Vec<FlatList>,
    /// Digests of the liar's lists.
    pub(crate) forged: BTreeSet<String>,
    /// What each router reported, in order. A history ends where files were damaged or the trust was reset.
    pub(crate) held: BTreeMap<String, Vec<Option<Held>>>,
    /// Answers of confirmed leaders.
    pub(crate) statuses: Vec<StatusResponse>,
    /// Controllers whose state differs from that of the leader.
    pub(crate) diverged: Vec<String>,
    /// Calls about each router id, in the order in which they began and returned.
    pub(crate) histories: BTreeMap<String, Vec<(Client, Step)>>,

    /// Routers and reasons in the NACKs that the liar got, and in the routers' own counters.
    pub(crate) nacks: BTreeSet<(String, String)>,
    pub(crate) counted_refusals: BTreeSet<(String, String)>,
    /// Calls that succeeded with a certificate that does not allow them.
    pub(crate) intrusions: Vec<&'static str>,
    /// How far the replicated time was ahead of the true one.
    pub(crate) time_ahead_ms: u64,
    /// The most that each daemon used of each resource.
    pub(crate) peaks: BTreeMap<(String, Resource), u64>,
    /// Longest time that a write took while a member changed its version.
    pub(crate) upgrade_gap_ms: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Held {
    pub(crate) rank: Rank,
    pub(crate) version: Version,
    pub(crate) digest: String,
    pub(crate) controllers: usize,
    pub(crate) saved: bool,
}

/// A client has one call at a time, and no more after one whose outcome is unknown.
pub(crate) type Client = usize;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Began(Call),
    Returned(Reply),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Call {
    /// With this sequence number.
    Register(u64),
    Forget,
    Read,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Reply {
    Registered,
    Stale,
    Forgotten { existed: bool },
    Found(Option<u64>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Threads,
    Descriptors,
    DiskBytes,
}

pub(crate) fn version(list: &ControllerList) -> Version {
    list.version.map_or((0, 0), |version| (version.epoch, version.index))
}

impl Record {
    pub(crate) fn count(&mut self, what: impl Into<String>, more: usize) {
        *self.counts.entry(what.into()).or_default() += more as u64;
    }

    /// The router may hold an older list from now on, or none.
    pub(crate) fn begin_new_history(&mut self, router: &str) {
        let earlier = format!("{router} (before reset {})", self.held.len());
        let history = self.held.remove(router).unwrap_or_default();
        self.held.insert(earlier, history);
    }

    pub(crate) fn all_held(&self) -> impl Iterator<Item = (&String, &Held)> {
        self.held
            .iter()
            .flat_map(|(router, history)| history.iter().flatten().map(move |held| (router, held)))
    }
}
