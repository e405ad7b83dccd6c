//! Feature levels: which formats the cluster may write, given what each controller's build can read.
//!
//! A new cluster starts at the newest level that all its first members can read. The level is raised when an operator
//! finalizes an upgrade, which requires that every member has announced a build that can read the new level.
//! Level 2 is also reached by the first entry that needs it, unless a member has announced a build that cannot read it.
//! Older builds can return until the level is raised; after that they stop with an error.

use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::starts::Start;
use crate::identity::ids::{ControllerId, Incarnation};
use crate::negotiation::ProtocolRange;

/// The formats that log entries and snapshots may use. The level is replicated, never decreases, and is at most what
/// every member can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(NonZeroU32);

impl FeatureLevel {
    /// The formats that every build can read.
    pub const ONE: Self = Self(NonZeroU32::MIN);
    /// Bans and join tokens. The first ban or token raises the cluster to this level, once all members can read it.
    pub const TWO: Self = Self(NonZeroU32::MIN.saturating_add(1));
    /// The level is raised by its own log entry, and builds that cannot read the current level are rejected.
    pub const THREE: Self = Self(NonZeroU32::MIN.saturating_add(2));
    /// Announcements contain the start of the controller's process, and the replicated time can be set back.
    pub const FOUR: Self = Self(NonZeroU32::MIN.saturating_add(3));
    /// Controllers sign the lists that they publish. A router that holds a signed list accepts no unsigned one.
    pub const FIVE: Self = Self(NonZeroU32::MIN.saturating_add(4));
    /// Zones and maintenance of controllers; join tokens for several routers, and their revocation.
    pub const SIX: Self = Self(NonZeroU32::MIN.saturating_add(5));
    /// Membership entries and lists state the members' services, and which members are drained. The records of
    /// routers have notes on their certificates.
    pub const SEVEN: Self = Self(NonZeroU32::MIN.saturating_add(6));
    /// The cluster stores definitions of services, with their health checks and drained addresses.
    pub const EIGHT: Self = Self(NonZeroU32::MIN.saturating_add(7));
    /// The cluster stores since when a router is gone, and a shared token keeps the ids of forgotten routers. A stored
    /// service may have a TCP check, and backups.
    pub const NINE: Self = Self(NonZeroU32::MIN.saturating_add(8));
    /// A stored service may let its clients return from a backup by themselves. A shared token may last, and tokens
    /// name the issuers that they trust.
    pub const TEN: Self = Self(NonZeroU32::MIN.saturating_add(9));
    /// A lasting token spares the routers that enroll with a token that has a lifetime. The record of a revoked shared
    /// token stays.
    pub const ELEVEN: Self = Self(NonZeroU32::MIN.saturating_add(10));
    /// The newest level that this build can read.
    pub const SUPPORTED: Self = Self::ELEVEN;
    /// The newest level that [`Release::PREVIOUS`](crate::release::Release::PREVIOUS) can read.
    pub const OF_PREVIOUS_RELEASE: Self = Self::TEN;

    /// Returns `None` for 0, which means "absent" on the wire.
    pub const fn new(level: u32) -> Option<Self> {
        match NonZeroU32::new(level) {
            Some(level) => Some(Self(level)),
            None => None,
        }
    }

    /// The level as a number.
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// The level that every member must be able to read before the cluster can be raised to `self`. That is `self`,
    /// except below [`FeatureLevel::THREE`], because the log entry that raises a level exists only from that level on.
    #[must_use]
    pub fn raised_by(self) -> Self {
        self.max(Self::THREE)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A controller's announcement at its start: its build, and what that build can read and write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The controller that runs the build.
    pub controller: ControllerId,
    /// Random id of its data directory. A wiped directory gets a new one.
    pub incarnation: Incarnation,
    /// Version of its build, such as `0.1.0`; at most [`SOFTWARE_VERSION_BYTES_MAX`] bytes.
    pub software_version: String,
    /// Oldest feature level that the build can read.
    pub level_min: FeatureLevel,
    /// Newest feature level that the build can read and write.
    pub level_max: FeatureLevel,
    /// Router protocols that the build serves.
    pub protocols: ProtocolRange,
    /// The number and random id of this start, which expose a controller that runs on an older copy of its data
    /// directory; `None` below [`FeatureLevel::FOUR`].
    pub start: Option<Start>,
}

impl Announcement {
    /// Whether both come from the same controller and data directory, and announce the same build. Only `start` may
    /// differ.
    pub fn is_same_build(&self, other: &Self) -> bool {
        let with_other_start = Self {
            start: other.start,
            ..self.clone()
        };
        with_other_start == *other
    }

    /// Whether the build can read what a cluster of this level writes.
    pub fn reads(&self, level: FeatureLevel) -> bool {
        self.level_min <= level && level <= self.level_max
    }
}

/// Longest software version that a controller or router may announce, in bytes.
pub const SOFTWARE_VERSION_BYTES_MAX: usize = 64;
