//! Checks whether the feature level can be raised, and how that affects routers. The leader stores each member's
//! announcement in the log.
//!
//! [`ClusterState::judge_raise`] decides from the replicated state alone, also when the entry is applied. Before the
//! leader proposes that entry, [`blockers`] also checks the current situation: which members respond, with which build,
//! and whether their states are equal.
//!
//! Terms: feature level in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::fmt;

use super::state_digest::Agreement;
use crate::identity::ids::ControllerId;
use crate::negotiation::{ProtocolRange, ProtocolVersion};
use crate::replicated::feature::{Announcement, FeatureLevel};
use crate::replicated::state::ClusterState;

/// What a controller currently knows about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberObservation {
    /// The build that the member runs; `None` if it does not respond.
    pub runs: Option<Announcement>,
    /// Whether its state equals that of the observing controller.
    pub agreement: Agreement,
}

/// A reason why the feature level cannot be raised now.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Blocker {
    /// A membership change is in progress.
    JointChange,
    /// A member does not respond, so the build that it will run next is unknown.
    Down { controller: ControllerId },
    /// A member runs a build that cannot read the level.
    CannotRead {
        controller: ControllerId,
        /// Version of its build.
        version: String,
        /// Oldest level that it reads.
        min: FeatureLevel,
        /// Newest level that it reads.
        max: FeatureLevel,
    },
    /// The log does not contain the announcement of a member's current build yet. The leader writes it within seconds.
    NotAnnounced {
        controller: ControllerId,
        /// Version of the build that it runs.
        version: String,
    },
    /// A member's state differs from that of the observing controller.
    StateDiffers {
        controller: ControllerId,
        /// Log index at which the states were compared.
        index: u64,
    },
    /// A member's state could not be compared yet.
    NotCompared { controller: ControllerId },
}

impl Blocker {
    /// Stable code. New ones are added; existing ones never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }

    /// The member that blocks the upgrade; `None` if it is not a single member.
    pub const fn controller(&self) -> Option<ControllerId> {
        match self {
            Self::JointChange => None,
            Self::Down { controller }
            | Self::CannotRead { controller, .. }
            | Self::NotAnnounced { controller, .. }
            | Self::StateDiffers { controller, .. }
            | Self::NotCompared { controller } => Some(*controller),
        }
    }

    /// What the operator can do.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::JointChange => "wait until it is done: `pilothouse cluster status` shows one voter set then",
            Self::Down { .. } => "start it, or remove it: `pilothouse cluster remove`",
            Self::CannotRead { .. } => "install the newer version there and restart it",
            Self::NotAnnounced { .. } => "wait a few seconds for the leader",
            Self::StateDiffers { .. } => {
                "do not finalize: one of the two states is wrong; compare the other members, remove the one \
                 that differs from a majority, and replace it as `pilothouse help recovery` describes"
            }
            Self::NotCompared { .. } => "wait until it has caught up; it is compared again every few seconds",
        }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::JointChange => f.write_str("a membership change is in progress"),
            Self::Down { controller } => write!(f, "controller {controller} does not answer"),
            Self::CannotRead {
                controller,
                version,
                min,
                max,
            } => {
                write!(
                    f,
                    "controller {controller} runs {version}, which reads feature levels {min} to {max}"
                )
            }
            Self::NotAnnounced { controller, version } => {
                write!(
                    f,
                    "the log does not contain yet that controller {controller} runs {version}"
                )
            }
            Self::StateDiffers { controller, index } => {
                write!(f, "the state of controller {controller} differs at log index {index}")
            }
            Self::NotCompared { controller } => {
                write!(f, "the state of controller {controller} has not been compared yet")
            }
        }
    }
}

/// All reasons why the cluster cannot be raised to this level, at most one for each member. Members without an
/// observation are treated as not responding.
pub fn blockers(
    state: &ClusterState,
    level: FeatureLevel,
    seen: &BTreeMap<ControllerId, MemberObservation>,
) -> Vec<Blocker> {
    let Some(applied) = &state.membership else {
        return Vec::new();
    };
    let mut blockers = Vec::new();
    if applied.membership.is_joint() {
        blockers.push(Blocker::JointChange);
    }
    for member in applied.membership.members() {
        blockers.extend(blocker_of_member(state, level, member.id, seen.get(&member.id)));
    }
    blockers
}

fn blocker_of_member(
    state: &ClusterState,
    level: FeatureLevel,
    controller: ControllerId,
    observation: Option<&MemberObservation>,
) -> Option<Blocker> {
    let Some(MemberObservation {
        runs: Some(build),
        agreement,
    }) = observation
    else {
        return Some(Blocker::Down { controller });
    };
    let version = build.software_version.clone();
    // `raised_by` is the level itself, but at least level 3, which has the log entry that raises a level.
    if !build.reads(level.raised_by()) {
        return Some(Blocker::CannotRead {
            controller,
            version,
            min: build.level_min,
            max: build.level_max,
        });
    }
    let announced = state.announcements.get(&controller);
    if !announced.is_some_and(|announced| announced.is_same_build(build)) {
        return Some(Blocker::NotAnnounced { controller, version });
    }
    match *agreement {
        Agreement::Equal { .. } => None,
        Agreement::Differs { index } => Some(Blocker::StateDiffers { controller, index }),
        Agreement::Unknown => Some(Blocker::NotCompared { controller }),
    }
}

/// The level that an upgrade aims at: the newest that any member's build can write.
pub fn newest(state: &ClusterState, seen: &BTreeMap<ControllerId, MemberObservation>) -> FeatureLevel {
    let running = seen.values().filter_map(|observation| observation.runs.as_ref());
    let known = state.announcements.values().chain(running).map(|build| build.level_max);
    known.chain(state.level).max().unwrap_or(FeatureLevel::ONE)
}

/// How an upgrade affects a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterEffect {
    /// The router has no protocol in common with the cluster any more.
    Refused,
    /// The router uses another protocol version.
    ProtocolChange {
        /// Current version.
        from: ProtocolVersion,
        /// Version after the upgrade.
        to: ProtocolVersion,
    },
}

/// How a router that supports the protocols `speaks` is affected when the cluster serves `then` instead of `now`;
/// `None` if its protocol stays the same, or if it has a common protocol only afterwards.
pub fn router_effect(speaks: ProtocolRange, now: ProtocolRange, then: ProtocolRange) -> Option<RouterEffect> {
    let Some(to) = then.intersect(speaks) else {
        return Some(RouterEffect::Refused);
    };
    let from = now.intersect(speaks)?;
    (from.max() != to.max()).then_some(RouterEffect::ProtocolChange {
        from: from.max(),
        to: to.max(),
    })
}
