//! The builds that the members announced, and the protocols and feature levels that all of them support.
//!
//! A *build* is the binary that a controller runs. At its start, a controller writes an *announcement* to the log, with
//! the build's version, the feature levels that it reads, and the router protocols that it serves. The cluster writes
//! one level, which never decreases.
//!
//! Terms: feature level in `guide/concepts.md`.

use super::ClusterState;
use crate::identity::ids::ControllerId;
use crate::negotiation::ProtocolRange;
use crate::replicated::command::{CommandRefusal, Outcome};
use crate::replicated::feature::{Announcement, FeatureLevel, SOFTWARE_VERSION_BYTES_MAX};
use crate::replicated::starts::Start;

/// Why a controller's build prevents it from joining.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IncompatibleBuild {
    /// The build and the cluster cannot read what the other writes.
    #[error(
        "its build, {version}, reads feature levels {min} to {max}; this cluster writes level {level}, and its controllers \
         read {from} to {to}"
    )]
    Level {
        /// Version of its build.
        version: String,
        /// Oldest level that it reads.
        min: FeatureLevel,
        /// Newest level that it reads.
        max: FeatureLevel,
        /// The cluster's feature level.
        level: FeatureLevel,
        /// Oldest level that all members read.
        from: FeatureLevel,
        /// Newest level that all members read.
        to: FeatureLevel,
    },
    /// The build does not serve all router protocols of the cluster, so some routers would have to change their
    /// protocol.
    #[error("its build, {version}, serves router protocols {serves}; this cluster serves {served}")]
    Protocols {
        /// Version of its build.
        version: String,
        /// Protocols that the build serves.
        serves: ProtocolRange,
        /// Protocols that the cluster serves.
        served: ProtocolRange,
    },
}

impl IncompatibleBuild {
    /// What the operator can do.
    pub fn hint(&self) -> String {
        match self {
            Self::Level { level, .. } => format!("install a version that reads level {level}"),
            Self::Protocols { .. } => "install a neighbouring version".to_owned(),
        }
    }
}

impl ClusterState {
    /// The router protocols that every member serves, so that a router keeps its protocol at a failover. Members that
    /// have not announced their build are assumed to run the same build as this controller.
    pub fn protocols(&self) -> ProtocolRange {
        // Announced protocols always overlap. If they do not overlap with those of this build, other members serve the
        // routers.
        let announced = self.announced_protocols(None).unwrap_or(ProtocolRange::SUPPORTED);
        announced.intersect(ProtocolRange::SUPPORTED).unwrap_or(announced)
    }

    /// The router protocols that the cluster serves once every member runs a build that reads this level. Members that
    /// do not run one yet are assumed to upgrade to the build of this controller.
    pub fn protocols_at(&self, level: FeatureLevel) -> ProtocolRange {
        let upgraded = self.announcements.values().filter(|announced| announced.reads(level));
        let served = upgraded.map(|announced| announced.protocols);
        served.fold(ProtocolRange::SUPPORTED, |common, range| {
            common.intersect(range).unwrap_or(common)
        })
    }

    /// The protocols that the announcements have in common, leaving out that of the controller `without`. It is `None`
    /// if no announcement remains.
    fn announced_protocols(&self, without: Option<ControllerId>) -> Option<ProtocolRange> {
        let others = self
            .announcements
            .values()
            .filter(|announced| Some(announced.controller) != without);
        // `judge_announcement` ensures that the intersection is not empty.
        others
            .map(|announced| announced.protocols)
            .reduce(|common, range| common.intersect(range).unwrap_or(common))
    }

    /// The latest start of its process that a member has announced; `None` if it has announced none, as below
    /// [`FeatureLevel::FOUR`].
    pub fn started(&self, controller: ControllerId) -> Option<Start> {
        self.announcements.get(&controller)?.start
    }

    /// Checks whether [`Change::Announce`](crate::command::Change::Announce) would be accepted now.
    ///
    /// # Errors
    /// Returns the [`CommandRefusal`] that applying the command would return.
    pub fn judge_announcement(&self, announcement: &Announcement) -> Result<(), CommandRefusal> {
        let member = self
            .membership
            .as_ref()
            .and_then(|applied| applied.membership.member(announcement.controller));
        if member.is_none_or(|member| member.incarnation != announcement.incarnation) {
            return Err(CommandRefusal::NotAMember);
        }
        if announcement.software_version.len() > SOFTWARE_VERSION_BYTES_MAX {
            return Err(CommandRefusal::VersionTooLong);
        }
        // A start that differs from the known one must have a higher number. Otherwise the announcement is delayed, or
        // comes from a copy of the data directory.
        if let Some(known) = self.started(announcement.controller)
            && let Some(start) = announcement.start
            && start.number <= known.number
            && start != known
        {
            return Err(CommandRefusal::EarlierStart);
        }
        let others = self.announced_protocols(Some(announcement.controller));
        if others.is_some_and(|others| others.intersect(announcement.protocols).is_none()) {
            return Err(CommandRefusal::NoCommonProtocol);
        }
        // Builds that only know earlier levels do not check this, and all builds must apply those levels in the same
        // way.
        if let Some(level) = self.level
            && level >= FeatureLevel::THREE
            && !announcement.reads(level)
        {
            return Err(CommandRefusal::OutsideLevel {
                min: announcement.level_min,
                max: announcement.level_max,
                level,
            });
        }
        Ok(())
    }

    /// Checks whether a controller with this build may join: it must read what the cluster writes and serve all router
    /// protocols that the cluster serves.
    ///
    /// # Errors
    /// Returns [`IncompatibleBuild`] with the ranges of both sides.
    pub fn judge_build(&self, build: &Announcement) -> Result<(), IncompatibleBuild> {
        if let Some(level) = self.level
            && !build.reads(level)
        {
            let members = self.announcements.values();
            return Err(IncompatibleBuild::Level {
                version: build.software_version.clone(),
                min: build.level_min,
                max: build.level_max,
                level,
                from: members.clone().map(|member| member.level_min).max().unwrap_or(level),
                to: members.map(|member| member.level_max).min().unwrap_or(level),
            });
        }
        let served = self.protocols();
        if !build.protocols.covers(served) {
            return Err(IncompatibleBuild::Protocols {
                version: build.software_version.clone(),
                serves: build.protocols,
                served,
            });
        }
        Ok(())
    }

    /// Checks whether [`Change::Raise`](crate::command::Change::Raise) would be accepted now, and returns the resulting
    /// level.
    ///
    /// # Errors
    /// Returns the [`CommandRefusal`] that applying the command would return.
    pub fn judge_raise(&self, level: FeatureLevel) -> Result<FeatureLevel, CommandRefusal> {
        let (Some(current), Some(applied)) = (self.level, &self.membership) else {
            return Err(CommandRefusal::NoLevel { level });
        };
        if current >= level {
            return Ok(current);
        }
        // The members must read both the new level and the entry that raises it, which exists from level 3 on. Unlike
        // in `all_read`, a member that has not announced its build counts as unable to read the level.
        let needed = level.raised_by();
        for member in applied.membership.members() {
            let announced = self.announcements.get(&member.id);
            if !announced.is_some_and(|announced| announced.reads(needed)) {
                return Err(CommandRefusal::CannotRead {
                    controller: member.id,
                    level: needed,
                });
            }
        }
        Ok(level)
    }

    /// Checks that the cluster is founded, and that it already has `level` or all members have announced their builds.
    /// A leader calls this before it proposes an entry that raises the level as a side effect, such as the first ban.
    /// Applying the entry does not check this, because all builds must apply it in the same way.
    ///
    /// # Errors
    /// Returns a [`CommandRefusal`] that names what is unknown.
    pub fn require_known_builds(&self, level: FeatureLevel) -> Result<(), CommandRefusal> {
        let (Some(current), Some(applied)) = (self.level, &self.membership) else {
            return Err(CommandRefusal::NoLevel { level });
        };
        match applied
            .membership
            .members()
            .find(|member| !self.announcements.contains_key(&member.id))
        {
            Some(member) if current < level => Err(CommandRefusal::CannotRead {
                controller: member.id,
                level,
            }),
            _ => Ok(()),
        }
    }

    /// Whether the cluster already has this level, or no announced build is too old for it. Members that have not
    /// announced their build count as able to read the level.
    pub(super) fn all_read(&self, level: FeatureLevel) -> bool {
        self.level >= Some(level)
            || self
                .announcements
                .values()
                .all(|announced| announced.level_max >= level)
    }

    /// Raises the level after an entry that requires it, so that builds which cannot read the entry are rejected.
    pub(super) fn raise_to(&mut self, level: FeatureLevel) {
        self.level = self.level.map(|current| current.max(level));
    }

    pub(super) fn announce(&mut self, announcement: &Announcement) -> Outcome {
        if let Err(refusal) = self.judge_announcement(announcement) {
            return Outcome::Refused(refusal);
        }
        // Starts are stored from level 4 on. An announcement without a start keeps the one that is known.
        let start = announcement.start.filter(|_| self.level >= Some(FeatureLevel::FOUR));
        let start = start.or(self.started(announcement.controller));
        self.announcements.insert(
            announcement.controller,
            Announcement {
                start,
                ..announcement.clone()
            },
        );
        Outcome::Done
    }

    pub(super) fn raise(&mut self, level: FeatureLevel) -> Outcome {
        match self.judge_raise(level) {
            Ok(level) => {
                self.raise_to(level);
                Outcome::Raised(level)
            }
            Err(refusal) => Outcome::Refused(refusal),
        }
    }
}
