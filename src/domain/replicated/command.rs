//! Commands in log entries, and their outcomes.
//!
//! Membership changes are not commands: they are Raft's own membership entries. The storage format defines how a
//! command is encoded.
//!
//! The leader writes a command to the Raft log, and each controller applies it to its copy of the state. The
//! *applied time* is the state's own clock: the latest `time_ms` of any command since the last `ResetTime`.
//!
//! Terms: feature level in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::certificates::RouterNotes;
use super::feature::{Announcement, FeatureLevel, SOFTWARE_VERSION_BYTES_MAX};
use super::invitation::Invitation;
use super::token::{Redemption, RedemptionKind, Token, TokenRefusal};
use crate::identity::ids::{AdminId, BootId, ControllerId, RouterId, TokenId};
use crate::identity::labels::Labels;
use crate::list::controller_list::ClusterIdentity;
use crate::list::membership::PublicKey;
use crate::list::services::definitions::Definitions;
use crate::negotiation::ProtocolRange;

/// Most registrations in one log entry.
pub const REGISTRATIONS_PER_ENTRY_MAX: usize = 512;
/// Longest total of a router's label keys and values, in bytes.
pub const LABEL_BYTES_MAX: usize = 4 * 1024;
/// Most labels of a router, enforced from feature level 4 on, because each label needs more memory than its bytes.
pub const LABELS_MAX: usize = 64;
/// Most banned routers of a cluster, which need a few MiB in memory and in a snapshot.
pub const BANNED_ROUTERS_MAX: usize = 100_000;
/// Most banned operators of a cluster.
pub const BANNED_ADMINS_MAX: usize = 1_000;

/// A change with the time of the leader's clock. Clocks may be wrong, so the applied time decreases only by
/// [`Change::ResetTime`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The leader's time when it proposed the command, in milliseconds since 1970.
    pub time_ms: u64,
    /// The change that applying the command makes, unless it is rejected.
    pub change: Change,
}

/// A change of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Gives a new cluster its identity and its first feature level. Rejected if the cluster already has an identity.
    Found {
        /// Cluster, epoch and recovery.
        identity: ClusterIdentity,
        /// The initial feature level.
        level: FeatureLevel,
    },
    /// Registers up to [`REGISTRATIONS_PER_ENTRY_MAX`] routers, each with its own outcome.
    Register(Vec<Arc<Registration>>),
    /// Deletes a router's registration.
    Forget(RouterId),
    /// Announces which formats a controller's build can read and write.
    Announce(Announcement),
    /// Deletes a router's registration and rejects the router from then on.
    Ban(RouterId),
    /// Lifts the ban of a router.
    Allow(RouterId),
    /// Creates a join token.
    CreateToken(Token),
    /// Binds a join token to the first key that is presented with it.
    RedeemToken(Redemption),
    /// Raises the feature level of the cluster.
    Raise(FeatureLevel),
    /// Sets the applied time back after a wrong clock advanced it.
    ResetTime {
        /// The new time in milliseconds since 1970.
        time_ms: u64,
    },
    /// Bans an operator, whatever certificate it presents, or lifts that ban.
    BanAdmin {
        /// The operator that is banned or unbanned.
        admin: AdminId,
        /// `true` lifts the ban.
        lift: bool,
    },
    /// Begins the maintenance of a controller, or ends it.
    Drain {
        /// The controller whose maintenance begins or ends.
        controller: ControllerId,
        /// `true` ends the maintenance.
        lift: bool,
    },
    /// Deletes a join token.
    RevokeToken(TokenId),
    /// Merges what controllers have observed of routers, such as their certificates, into the records of those routers
    /// that are registered.
    NoteRouters(BTreeMap<RouterId, RouterNotes>),
    /// Invites a controller with the next free id. It is redeemed and revoked like a join token.
    Invite(TokenId, Box<Invitation>),
    /// Replaces the definitions of all services.
    Define(Arc<Definitions>),
    /// Stores since when registered routers are gone, in milliseconds since 1970. A time of 0 means that the router is
    /// back.
    MarkGone(BTreeMap<RouterId, u64>),
}

impl Change {
    /// The feature level that every member must be able to read before this change is written.
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::Announce(Announcement { start: Some(_), .. }) => FeatureLevel::FOUR,
            Self::CreateToken(token) if token.lasting.is_some() || !token.ca_sha256.is_empty() => FeatureLevel::TEN,
            Self::CreateToken(Token { uses: Some(_), .. }) | Self::Drain { .. } | Self::RevokeToken(_) => {
                FeatureLevel::SIX
            }
            Self::Found { .. } | Self::Register(_) | Self::Forget(_) | Self::Announce(_) => FeatureLevel::ONE,
            Self::Ban(_) | Self::Allow(_) | Self::CreateToken(_) | Self::RedeemToken(_) => FeatureLevel::TWO,
            Self::Raise(level) => level.raised_by(),
            Self::ResetTime { .. } => FeatureLevel::FOUR,
            Self::BanAdmin { .. } => FeatureLevel::FIVE,
            Self::NoteRouters(_) | Self::Invite(..) => FeatureLevel::SEVEN,
            Self::Define(definitions) => definitions.level(),
            Self::MarkGone(_) => FeatureLevel::NINE,
        }
    }
}

/// A router's description of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The router that registers.
    pub router: RouterId,
    /// The current start of the router's process.
    pub boot: BootId,
    /// Orders the registrations of a router. It starts at 1 and keeps increasing across restarts while the router's
    /// data directory exists.
    pub sequence: u64,
    /// Version of the router's build.
    pub software_version: String,
    /// Protocol versions that the router supports.
    pub protocols: ProtocolRange,
    /// Labels for operators and selectors; at most [`LABEL_BYTES_MAX`] bytes.
    pub labels: Labels,
    /// Public keys, reserved for future use.
    pub keys: Vec<PublicKey>,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied and has no result.
    Done,
    /// The outcome of each registration, in order.
    Registered(Vec<Result<RegistrationEffect, RegistrationRefusal>>),
    /// The router is not registered.
    Forgotten {
        /// Whether it was registered before.
        existed: bool,
    },
    /// The router is banned.
    Banned {
        /// Whether it was registered before.
        existed: bool,
    },
    /// The router is not banned.
    Allowed {
        /// Whether it was banned before.
        existed: bool,
    },
    /// The operator's ban was set or lifted.
    AdminBanned {
        /// `false` if that was already the case.
        changed: bool,
    },
    /// The expiry time of the new token, in milliseconds since 1970.
    TokenCreated(Result<u64, TokenRefusal>),
    /// Whether the token was redeemed for the first time.
    TokenRedeemed(Result<RedemptionKind, TokenRefusal>),
    /// The cluster's feature level, which may be higher than the requested one.
    Raised(FeatureLevel),
    /// The applied time was set back.
    TimeReset {
        /// The time before that, in milliseconds since 1970.
        before_ms: u64,
    },
    /// The command was rejected.
    Refused(CommandRefusal),
}

/// The effect of a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistrationEffect {
    /// The router was not registered before.
    New,
    /// The router's description changed.
    Updated,
    /// The router was already registered with the same description.
    Unchanged,
}

/// Why a registration is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RegistrationRefusal {
    /// A delayed message: a newer registration was already applied.
    #[error("router {router} has a newer registration: this one was delayed and is ignored")]
    #[strum(serialize = "stale_registration")]
    Stale { router: RouterId },
    /// The router used the same boot id and sequence number with other content.
    #[error("router {router} has already used this sequence number for another registration")]
    #[strum(serialize = "registration_conflict")]
    Conflict { router: RouterId },
    /// The cluster has the maximum number of routers.
    #[error(
        "the cluster already holds {limit} routers, which is its limit: forget some with `pilothouse routers forget`"
    )]
    #[strum(serialize = "routers_full")]
    Full {
        /// Maximum number of routers.
        limit: usize,
    },
    /// A part of the registration exceeds its limit.
    #[error("{what} of router {router} is over its limit of {limit}")]
    OverLimit {
        router: RouterId,
        /// The part that is too large.
        what: &'static str,
        /// The limit of that part.
        limit: usize,
    },
    /// An operator banned the router.
    #[error("router {router} is banned from the cluster")]
    Banned { router: RouterId },
}

impl RegistrationRefusal {
    /// Stable code: the `reason` that routers and logs show. New ones are added; existing ones never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }
}

/// Why a command is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum CommandRefusal {
    /// The cluster already has an identity.
    #[error("the cluster already has an identity")]
    AlreadyFounded,
    /// The announcing controller is not a member, or has another data directory than the member with its id.
    #[error("the announcement is not from a member of the cluster")]
    NotAMember,
    /// The version is longer than [`SOFTWARE_VERSION_BYTES_MAX`].
    #[error("the announced software version is longer than {SOFTWARE_VERSION_BYTES_MAX} bytes: install a release")]
    VersionTooLong,
    /// The announced build has no router protocol in common with the other members, so routers would lose their
    /// controllers at a failover.
    #[error(
        "the announced version has no router protocol in common with the other members: install a neighbouring version"
    )]
    NoCommonProtocol,
    /// The cluster has the maximum number of banned routers or operators.
    #[error("{BANNED_ROUTERS_MAX} routers or {BANNED_ADMINS_MAX} admins are banned, which is the limit")]
    BansFull,
    /// A member runs a build that cannot read bans.
    #[error("a member of the cluster runs a version that does not support bans")]
    NotAllUpgraded,
    /// A member has not announced a build that reads the feature level.
    #[error("controller {controller} has not announced a version that reads feature level {level}")]
    CannotRead {
        /// The member that lacks the announcement.
        controller: ControllerId,
        /// The required feature level.
        level: FeatureLevel,
    },
    /// The cluster has no identity yet, or this build does not know the feature level.
    #[error("cannot raise the feature level to {level}: the cluster is new, or this version does not know the level")]
    NoLevel {
        /// The requested feature level.
        level: FeatureLevel,
    },
    /// The cluster's feature level is too low for this change.
    #[error("this needs feature level {needs}, and the cluster has not finalized it yet")]
    BelowLevel {
        /// The required feature level.
        needs: FeatureLevel,
    },
    /// A later start of the same controller has already announced itself.
    #[error("the announcement is from an earlier start of that controller, or from a copy of its data directory")]
    EarlierStart,
    /// The announced build cannot read the cluster's feature level.
    #[error("the announced version reads feature levels {min} to {max}, the cluster writes level {level}")]
    OutsideLevel {
        /// Oldest level that the build reads.
        min: FeatureLevel,
        /// Newest level that the build reads.
        max: FeatureLevel,
        /// The cluster's feature level.
        level: FeatureLevel,
    },
}

impl CommandRefusal {
    /// Stable code. New ones are added; existing ones never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }

    /// What the operator can do; empty if the message already says it.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NotAllUpgraded => "upgrade every controller first: `pilothouse cluster status` shows their versions",
            Self::CannotRead { .. } => {
                "upgrade it, or start it: `pilothouse cluster upgrade status` shows what is missing"
            }
            Self::NoLevel { .. } => "`pilothouse cluster upgrade status` shows the available levels",
            Self::BelowLevel { .. } => {
                "finalize it first: `pilothouse cluster upgrade finalize`; `pilothouse cluster upgrade status` shows what is missing"
            }
            Self::OutsideLevel { .. } => "install a neighbouring version on that controller",
            Self::BansFull => {
                "lift bans that are not needed any more: `pilothouse routers unban`, `pilothouse admins unban`"
            }
            Self::EarlierStart => "replace that controller as `pilothouse help recovery` describes",
            Self::AlreadyFounded | Self::NotAMember | Self::VersionTooLong | Self::NoCommonProtocol => "",
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { identity, level } => write!(f, "found cluster {} at level {level}", identity.cluster),
            Self::Register(routers) => write!(f, "register {} routers", routers.len()),
            Self::Define(definitions) => write!(f, "define {} services", definitions.services.len()),
            Self::MarkGone(routers) => write!(f, "mark {} routers as gone or back", routers.len()),
            Self::Forget(router) => write!(f, "forget router {router}"),
            Self::Announce(announcement) => {
                write!(
                    f,
                    "announce {} of controller {}",
                    announcement.software_version, announcement.controller
                )
            }
            Self::Ban(router) => write!(f, "ban router {router}"),
            Self::Allow(router) => write!(f, "allow router {router}"),
            Self::CreateToken(token) => write!(f, "create a token for router {}", token.subject),
            Self::RedeemToken(redemption) => write!(f, "redeem a token for router {}", redemption.subject),
            Self::Raise(level) => write!(f, "raise the feature level to {level}"),
            Self::ResetTime { time_ms } => write!(f, "set the replicated time back to {time_ms}"),
            Self::BanAdmin { admin, lift: false } => write!(f, "ban admin {admin}"),
            Self::BanAdmin { admin, .. } => write!(f, "allow admin {admin}"),
            Self::Drain {
                controller,
                lift: false,
            } => write!(f, "drain controller {controller}"),
            Self::Drain { controller, .. } => write!(f, "undrain controller {controller}"),
            Self::Invite(_, invitation) => write!(f, "invite controller {}", invitation.controller),
            Self::RevokeToken(id) => write!(f, "revoke token {id}"),
            Self::NoteRouters(routers) => write!(f, "note observations of {} routers", routers.len()),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.change.fmt(f)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Registered(outcomes) => write!(f, "{} registrations", outcomes.len()),
            Self::Forgotten { existed } => write!(f, "forgotten (existed: {existed})"),
            Self::Banned { existed } => write!(f, "banned (existed: {existed})"),
            Self::Allowed { existed } => write!(f, "allowed (was banned: {existed})"),
            Self::AdminBanned { changed } => write!(f, "set the ban of an admin (changed: {changed})"),
            Self::TokenCreated(Ok(expires_ms)) => write!(f, "created a token until {expires_ms}"),
            Self::TokenRedeemed(Ok(RedemptionKind::First)) => f.write_str("redeemed a token"),
            Self::TokenRedeemed(Ok(RedemptionKind::Again)) => f.write_str("redeemed a token again"),
            Self::TokenCreated(Err(refusal)) | Self::TokenRedeemed(Err(refusal)) => refusal.fmt(f),
            Self::Raised(level) => write!(f, "the feature level is {level}"),
            Self::TimeReset { before_ms } => write!(f, "reset the replicated time, which was {before_ms}"),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}
