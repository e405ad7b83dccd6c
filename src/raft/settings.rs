//! The settings of a node, and [`Seams`]: what tests and simulations replace.
//!
//! The *lease* is the time after a leader's last message during which a voter supports no other candidate.
//!
//! Terms: blank in `raft/node/mod.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use openraft::{Config, SnapshotPolicy};

use crate::elections::limits::Limits;
use crate::peers::dial::{Dial, Tcp};
use pilothouse_domain::acceptance;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, ControllerName};
use pilothouse_domain::timing::{Profile, Timing, millis};
use pilothouse_storage::FreeSpace;

/// Default interval between heartbeats.
pub const HEARTBEAT_MS: u64 = Profile::Local.timing().heartbeat_ms;
/// Shortest permitted heartbeat interval: with less, a loaded machine misses its own deadlines.
pub const HEARTBEAT_MS_MIN: u64 = 50;
/// Default shortest election timeout, counted from the end of the leader's lease.
pub const ELECTION_MS_MIN: u64 = Profile::Local.timing().election_min_ms;
/// Default longest election timeout, counted from the end of the leader's lease; also the length of the lease.
pub const ELECTION_MS_MAX: u64 = Profile::Local.timing().election_max_ms;
/// Default number of log entries between two snapshots.
pub const SNAPSHOT_EVERY_ENTRIES: u64 = 50_000;
/// Default interval between two hashes of the applied state.
pub const CHECKPOINT_EVERY: Duration = Duration::from_secs(300);
const ENTRIES_PER_APPEND_MAX: u64 = 256;
/// Longest time to send and install a snapshot. Its parts have their own deadlines.
const SNAPSHOT_MS_MAX: u64 = 600_000;

/// How a controller finds its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// Forms a new cluster with these controllers, itself included. The list must be the same on all of them.
    InitialMembers(Vec<InitialMember>),
    /// Stays blank until a cluster adds it.
    Join,
}

/// One of the controllers that form a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    pub id: ControllerId,
    pub name: ControllerName,
    pub peer: Endpoint,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSettings {
    /// Name for operators; unique in the cluster.
    pub name: ControllerName,
    /// Id of the controller. Required with [`Bootstrap::InitialMembers`]; otherwise the cluster assigns one.
    pub id: Option<ControllerId>,
    /// Addresses that other controllers use.
    pub peer: Vec<Endpoint>,
    /// Addresses that routers use.
    pub router: Vec<Endpoint>,
    /// Addresses that admin clients use.
    pub admin: Vec<Endpoint>,
    pub bootstrap: Bootstrap,
    pub software_version: String,
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    /// Longest election timeout, counted from the end of the lease; also the length of the lease.
    pub election_max_ms: u64,
    pub snapshot_every_entries: u64,
    /// How often the leader has all controllers hash their state. Costs one log entry each time.
    pub checkpoint_every: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSettings {
    #[error("initial_members is given, but no id: set `id` to this controller's own id among initial_members")]
    NoId,
    #[error("initial_members does not name this controller (id {id}): add it, the list is the same on all of them")]
    NotAmongInitialMembers { id: ControllerId },
    #[error("initial_members calls controller {id} {theirs}, but its own name is {own}: make them the same")]
    NameDiffers {
        id: ControllerId,
        theirs: ControllerName,
        own: ControllerName,
    },
    #[error("initial_members has {what} twice: every member has an id, a name and an address of its own")]
    Duplicate { what: String },
    #[error("initial_members is empty: name every controller of the new cluster, or set `join = true`")]
    NoMembers,
    #[error("no {kind} address is advertised: set `advertise.{kind}`")]
    NoAddress {
        /// `peer`, `router` or `admin`.
        kind: &'static str,
    },
    #[error(
        "heartbeat_ms = {heartbeat_ms}, election_min_ms = {election_min_ms}, election_max_ms = {election_max_ms} do \
         not fit: heartbeat_ms is at least {HEARTBEAT_MS_MIN}, election_min_ms at least three times that, and \
         election_max_ms larger still"
    )]
    Timing {
        heartbeat_ms: u64,
        election_min_ms: u64,
        election_max_ms: u64,
    },
}

impl NodeSettings {
    /// Settings with the default timing, and without addresses.
    pub fn new(name: ControllerName, id: Option<ControllerId>, bootstrap: Bootstrap) -> Self {
        Self {
            name,
            id,
            peer: Vec::new(),
            router: Vec::new(),
            admin: Vec::new(),
            bootstrap,
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            heartbeat_ms: HEARTBEAT_MS,
            election_min_ms: ELECTION_MS_MIN,
            election_max_ms: ELECTION_MS_MAX,
            snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
            checkpoint_every: CHECKPOINT_EVERY,
        }
    }

    pub const fn timing(&self) -> Timing {
        let &Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            ..
        } = self;
        Timing {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
        }
    }

    #[must_use]
    pub fn with_timing(self, timing: Timing) -> Self {
        let Timing {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
        } = timing;
        Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            ..self
        }
    }

    /// Checks all constraints between the settings.
    pub fn check(&self) -> Result<(), InvalidSettings> {
        for (kind, endpoints) in [("peer", &self.peer), ("router", &self.router), ("admin", &self.admin)] {
            if endpoints.is_empty() {
                return Err(InvalidSettings::NoAddress { kind });
            }
        }
        let &Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            ..
        } = self;
        let orderly = heartbeat_ms.saturating_mul(3) <= election_min_ms && election_min_ms < election_max_ms;
        if heartbeat_ms < HEARTBEAT_MS_MIN || !orderly {
            return Err(InvalidSettings::Timing {
                heartbeat_ms,
                election_min_ms,
                election_max_ms,
            });
        }
        match &self.bootstrap {
            Bootstrap::Join => Ok(()),
            Bootstrap::InitialMembers(members) => self.check_initial(members),
        }
    }

    /// Checks what matters only until the cluster exists. Later, a founder may move to an address that another founder
    /// had, and the entries of the others are no longer used.
    pub(crate) fn check_for_founding(&self) -> Result<(), InvalidSettings> {
        let Bootstrap::InitialMembers(members) = &self.bootstrap else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        match members.iter().find(|member| !seen.insert(&member.peer)) {
            Some(member) => Err(InvalidSettings::Duplicate {
                what: member.peer.to_string(),
            }),
            None => Ok(()),
        }
    }

    fn check_initial(&self, members: &[InitialMember]) -> Result<(), InvalidSettings> {
        if members.is_empty() {
            return Err(InvalidSettings::NoMembers);
        }
        let id = self.id.ok_or(InvalidSettings::NoId)?;
        let own = members
            .iter()
            .find(|member| member.id == id)
            .ok_or(InvalidSettings::NotAmongInitialMembers { id })?;
        if own.name != self.name {
            return Err(InvalidSettings::NameDiffers {
                id,
                theirs: own.name.clone(),
                own: self.name.clone(),
            });
        }
        let mut seen = BTreeSet::new();
        for member in members {
            for what in [format!("id {}", member.id), format!("name {}", member.name.as_str())] {
                if !seen.insert(what.clone()) {
                    return Err(InvalidSettings::Duplicate { what });
                }
            }
        }
        Ok(())
    }

    /// Returns openraft's configuration for the controller `id`. openraft's timers for heartbeats and elections are
    /// off, because `tasks::election` triggers both. So the timeouts here only limit how late an answer may be.
    ///
    /// Pre-vote is on, so that a controller that was away cannot depose a working leader.
    ///
    /// Leader restore is off, because it makes a restarted leader start an election at once, without a pre-vote. That
    /// would raise the term, and could depose a leader whom the others have elected in the meantime.
    pub(super) fn raft(&self, id: ControllerId) -> Config {
        let limits = Limits::of(self.timing());
        Config {
            cluster_name: "pilothouse".to_owned(),
            heartbeat_interval: millis(limits.heartbeat_answer),
            election_timeout_min: millis(limits.writable),
            election_timeout_max: self.election_max_ms.max(millis(limits.writable).saturating_add(1)),
            enable_heartbeat: false,
            enable_elect: false,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            max_payload_entries: ENTRIES_PER_APPEND_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(staggered(self.snapshot_every_entries, id)),
            // `log_retention` purges the log instead.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: self.snapshot_every_entries.saturating_mul(2),
            install_snapshot_timeout: SNAPSHOT_MS_MAX,
            ..Config::default()
        }
    }
}

/// Returns a member's own threshold for snapshots, which is between three quarters of `limit` and all of it. A snapshot
/// slows a disk, and all members have the same log. With one threshold they would write their snapshots together, and
/// every commit would wait for a slow disk.
pub(super) const fn staggered(limit: u64, id: ControllerId) -> u64 {
    limit - limit / 16 * ((id.get() - 1) % 5)
}

/// Checks the controller list of a cluster before it is formed.
pub type ListCheck = Arc<dyn Fn(&ControllerList) -> Result<(), acceptance::Refusal> + Send + Sync>;

/// Dependencies that tests and simulations replace.
#[derive(Clone)]
pub struct Seams {
    pub dialer: Arc<dyn Dial>,
    /// Returns milliseconds since 1970.
    pub clock: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Returns a random number, uniform over all of `u32`.
    pub random: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// Runtime of Raft. With `None`, Raft gets its own, so that thousands of router sessions cannot delay heartbeats.
    pub runtime: Option<tokio::runtime::Handle>,
    pub free_space: FreeSpace,
    /// Checks that routers accept a list in every encoding. No cluster is formed with a list that they would reject.
    pub check_list: ListCheck,
    /// Newest feature level of a new cluster. Tests use it to form clusters of older builds.
    pub initial_level: FeatureLevel,
}

impl Default for Seams {
    fn default() -> Self {
        Self {
            dialer: Arc::new(Tcp),
            clock: Arc::new(|| millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())),
            random: Arc::new(rand::random::<u32>),
            runtime: None,
            free_space: FreeSpace::of_disk(),
            check_list: Arc::new(|_| Ok(())),
            initial_level: FeatureLevel::SUPPORTED,
        }
    }
}

impl std::fmt::Debug for Seams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seams").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_of(id: u64) -> Config {
        let name = ControllerName::new("controller").unwrap();
        NodeSettings::new(name, None, Bootstrap::Join).raft(ControllerId::new(id).unwrap())
    }

    #[test]
    fn five_members_take_their_snapshots_at_different_entries() {
        let expected = [50_000, 46_875, 43_750, 40_625, 37_500, 50_000].map(SnapshotPolicy::LogsSinceLast);
        assert_eq!([1, 2, 3, 4, 5, 6].map(|id| config_of(id).snapshot_policy), expected);
    }

    #[test]
    fn no_election_starts_without_a_pre_vote() {
        let config = config_of(1);
        assert_eq!(
            (config.enable_leader_restore, config.enable_pre_vote),
            (Some(false), Some(true))
        );
    }
}
