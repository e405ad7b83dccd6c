//! Why a controller does not do what a router, another controller or an operator asks for. `status` converts these errors
//! for gRPC.

use std::time::Duration;

use pilothouse_domain::command::{CommandRefusal, RegistrationRefusal};
use pilothouse_domain::disk_space::Shortage;
use pilothouse_domain::endpoint::InvalidEndpoint;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, InvalidId, RouterId};
use pilothouse_domain::membership_change;
use pilothouse_domain::text::routers_that;
use pilothouse_domain::token::TokenRefusal;
use pilothouse_domain::upgrade::Blocker;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    #[error(transparent)]
    Id(#[from] InvalidId),
    #[error("the boot id has {length} bytes: use 16 random bytes for each start of the router")]
    BootId { length: usize },
    #[error("the sequence is 0: number the registrations of each start from 1")]
    Sequence,
    #[error("the protocol range {min} to {max} is invalid")]
    Protocols { min: u32, max: u32 },
    #[error("the forwarded token is malformed")]
    Token,
    #[error("there are too many public keys, or one is too large")]
    Keys,
    #[error("{what} is missing")]
    Missing { what: &'static str },
    #[error("{text:?} {reason}")]
    Endpoint { text: String, reason: InvalidEndpoint },
    #[error("more than 64 capabilities are required, or one has a name of more than 64 bytes")]
    Capabilities,
    /// The feature level is missing: 0 means "absent" on the wire.
    #[error("the feature level is 0")]
    Level,
    #[error("the controller id is 0")]
    ControllerId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum NotServing {
    /// The controller has not caught up since its start, or does not know the list yet.
    #[error("this controller has not caught up with its cluster yet")]
    NotReady,
    #[error("this controller is not a member of a cluster")]
    NotMember,
    #[error("this controller is stopping, or in maintenance")]
    Draining,
    #[error("this controller has {limit} sessions, which is its limit")]
    Full { limit: usize },
    #[error("this router is banned from the cluster")]
    Banned,
    #[error("this router opens sessions too often")]
    TooOften { retry_after_ms: u64 },
    /// A watch is a call of `Watch`, which streams the lists to a simple client without a session.
    #[error("this router has {limit} watches on this controller, which is its limit")]
    TooManyWatches { limit: usize },
    /// It ends a stream, because the controller learns of no change.
    #[error("this controller has lost contact with its cluster")]
    NoLeader,
}

/// Why the first message does not open a session.
#[derive(Debug, Clone, Copy, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum BadHello {
    Invalid,
    NoHello,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    #[error(transparent)]
    Refused(#[from] RegistrationRefusal),
    #[error(transparent)]
    NotServing(#[from] NotServing),
    #[error("no leader confirmed the registration within {} s", waited.as_secs())]
    NoLeader { waited: Duration },
    #[error("{limit} registrations are waiting, which is the limit")]
    Overloaded { limit: usize },
    /// The disk of a controller is nearly full, so new registrations are not written.
    #[error("the disk of controller {} has only {} MiB left", .0.controller, .0.free_mib)]
    NoRoom(Shortage),
    #[error("router {router} registers too often")]
    TooFast { router: RouterId, retry_after_ms: u64 },
    /// The registration is stale, but the router must not draw a new boot id, because its twin still runs.
    #[error("another process runs as router {router}, and has registered later")]
    Superseded { router: RouterId },
    /// The registration was forwarded too often, because the controllers disagree about the leader.
    #[error("the registration was forwarded {hops} times without reaching the leader")]
    TooManyHops { hops: u32 },
    #[error(transparent)]
    Forwarded(ForwardedError),
}

/// An error of another controller, which is returned to the client unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ForwardedError {
    pub code: tonic::Code,
    /// Stable code of the reason.
    pub reason: String,
    /// Message without the hint.
    pub message: String,
    /// What the client can do; empty if the message already says it.
    pub hint: String,
}

/// Why a controller refuses a call of the enrollment service, which issues and renews certificates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnrolmentError {
    #[error("{what} is unusable: {reason}")]
    Invalid { what: &'static str, reason: String },
    /// The join token was refused. The message is the public one, which may hide the exact reason from the client.
    #[error("{}", .0.public_message())]
    Refused(TokenRefusal),
    /// Too many attempts failed.
    #[error("{what}")]
    TooOften {
        /// The limit that was exceeded.
        what: &'static str,
        retry_after_ms: u64,
    },
    /// This controller has no key to issue certificates with.
    #[error("this controller issues no certificates")]
    NoIssuer,
    #[error("this controller has no certificates of its own, so clients could not verify it")]
    NoTrust,
    #[error(transparent)]
    NotServing(#[from] NotServing),
    #[error("no leader confirmed the token within {waited_s} s")]
    NoLeader { waited_s: u64 },
    #[error("the certificate could not be issued: {reason}")]
    NotSigned { reason: String },
    /// The router's certificate has expired or its issuer was replaced, and the grace period for renewing such a
    /// certificate does not apply.
    #[error(transparent)]
    NoGrace(#[from] pilothouse_domain::certificates::grace::GraceRefusal),
    #[error("this controller cannot reach the invited host at {peer}: {reason}")]
    NotReached { peer: String, reason: String },
    #[error("a CA was replaced after the invitation was made")]
    OutdatedInvitation,
}

pub const NOT_REACHED: &str = "not_reached";
pub const OUTDATED_INVITATION: &str = "outdated_invitation";

impl EnrolmentError {
    /// Stable code for metrics. The client may receive a less specific one. New ones are added; existing ones never
    /// change.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "invalid",
            Self::Refused(refusal) => refusal.code(),
            Self::TooOften { .. } => "too_fast",
            Self::NoIssuer => "no_issuer",
            Self::NoTrust => "no_trust",
            Self::NotServing(_) => "not_serving",
            Self::NoLeader { .. } => "no_leader",
            Self::NotSigned { .. } => "not_signed",
            Self::NoGrace(refusal) => refusal.code(),
            Self::NotReached { .. } => NOT_REACHED,
            Self::OutdatedInvitation => OUTDATED_INVITATION,
        }
    }
}

impl From<InvalidId> for EnrolmentError {
    fn from(why: InvalidId) -> Self {
        Self::Invalid {
            what: "the router id",
            reason: why.to_string(),
        }
    }
}

/// Why a controller refuses an operator's request, or fails to complete it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The membership change was rejected before anything was proposed.
    #[error(transparent)]
    Refused(#[from] membership_change::Refusal),
    #[error(transparent)]
    Command(#[from] CommandRefusal),
    #[error(transparent)]
    Token(#[from] TokenRefusal),
    #[error("the controllers use plain text, so a token could not contain a certificate to trust")]
    NoTrust,
    #[error("{what} is unusable: {reason}")]
    Invalid { what: &'static str, reason: String },
    #[error("the cluster has no leader at the moment")]
    NoLeader,
    #[error("this controller is not a member of a cluster")]
    NotMember,
    /// The request was forwarded too often, because the controllers disagree about the leader.
    #[error("the request was forwarded {hops} times without reaching the leader")]
    TooManyHops { hops: u32 },
    #[error("controller {leader}, the last known leader, could not be asked: {reason}")]
    LeaderUnreachable { leader: ControllerId, reason: String },
    #[error(transparent)]
    Forwarded(ForwardedError),
    #[error("another membership change is in progress")]
    ChangeInProgress,
    #[error("the controller at {peer} cannot be added: {reason}")]
    NotAddable { peer: String, reason: String, hint: String },
    /// A step of a plan failed or took too long. The previous steps stay in effect.
    #[error("{step} did not succeed: {reason}")]
    StepFailed { step: String, reason: String },
    /// An interrupted download cannot continue, because this controller does not have that copy of a snapshot any more.
    #[error("this controller does not keep the snapshot that was begun")]
    CopyGone,
    #[error("{limit} snapshots are being saved from this controller, which is its limit")]
    TooManyCopies { limit: usize },
    /// Nothing was proposed.
    #[error("the feature level is not raised to {level}: {}", listed(blockers))]
    UpgradeBlocked {
        level: FeatureLevel,
        blockers: Vec<Blocker>,
    },
    #[error("controller {leader}, which leads, runs a version that does not know this request")]
    LeaderTooOld { leader: ControllerId },
    #[error("leadership was not handed over: {reason}")]
    TransferFailed { reason: String },
    /// Without the controller `leaving`, some routers would have no controller. `routers` is their number, and
    /// `examples` names a few of them.
    #[error(
        "{} no controller in service except controller {leaving}, and would be cut off",
        routers_that(.routers, .examples, "reaches", "reach")
    )]
    StrandsRouters {
        leaving: ControllerId,
        routers: usize,
        examples: String,
    },
    #[error(
        "it is unknown which controllers the routers reach: controller {silent} did not report, or has just started"
    )]
    ReachUnknown { silent: ControllerId },
    /// A request for one certain controller or router got no response.
    #[error("{whom} could not be asked: {reason}")]
    NotAsked { whom: String, reason: String },
    /// The outputs of some routers, such as forwarders and rendered files, use an older list. In that list they might
    /// have no server left without the controller `leaving`.
    #[error(
        "{} an old list, in which controller {leaving} may be the only working host",
        routers_that(.routers, .examples, "still uses", "still use")
    )]
    StrandsOutputs {
        leaving: ControllerId,
        routers: usize,
        examples: String,
    },
    /// New certificate files were rejected, or could not be written. Earlier parts of the same request may be in
    /// effect.
    #[error("{reason}")]
    NotInstalled { reason: String },
    /// A service would be at risk without its server `address`, which a drain or a removal would take away.
    #[error("the service {service} needs {address}: {reason}")]
    NoWorkingAddress {
        service: String,
        address: String,
        reason: String,
    },
    /// A definition of a service is malformed, incomplete or too large.
    #[error("{reason}")]
    InvalidDefinition { reason: String, hint: &'static str },
    /// A change could take a working service down.
    #[error("this could take the service {service} down: {reason}")]
    ServiceAtRisk { service: String, reason: String },
    #[error(
        "no new list is made, because most routers hold a newer one, as after a rollback of the controllers' disks"
    )]
    RolledBack,
    /// Like [`Self::NoLeader`], from a controller whose log was deleted or replaced.
    #[error("controller {controller} has lost its data, and knows no leader")]
    StorageLost { controller: ControllerId },
    /// The leader cannot leave, because the other voters have a broken link.
    #[error("controllers {one} and {other} cannot connect to each other, so the cluster needs its current leader")]
    LinkNeeded { one: ControllerId, other: ControllerId },
    /// The consumer of `WatchRouters` has seen a newer state than this controller has.
    #[error("the cursor is ahead of this controller")]
    CursorAhead,
    #[error("the cursor comes from another cluster")]
    ForeignCursor,
    #[error("this controller serves {limit} streams of routers{}, which is its limit", if *.of_viewer { " to this viewer" } else { "" })]
    TooManyStreams { limit: usize, of_viewer: bool },
}

fn listed(blockers: &[Blocker]) -> String {
    blockers.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
