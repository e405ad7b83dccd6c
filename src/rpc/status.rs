//! Converts errors to gRPC [`Status`] responses with a reason and a hint.
//!
//! The message is for people and ends with the hint. Programs read the metadata `pilothouse-reason`, which is a stable
//! code, and `pilothouse-hint`.

use std::time::Duration;

use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Code, Status};

use super::errors::{AdminError, EnrolmentError, ForwardedError, InvalidRequest, NotServing, RegisterError};
use pilothouse_domain::certificates::grace::GraceRefusal;
use pilothouse_domain::command::RegistrationRefusal;
use pilothouse_domain::negotiation::Incompatible;
use pilothouse_domain::upgrade::Blocker;

/// The reason with which a controller rejects a request that its leader does not know yet.
pub const LEADER_TOO_OLD: &str = "leader_too_old";
/// The reason with which a controller rejects a request that it could not forward.
pub const LEADER_UNREACHABLE: &str = "leader_unreachable";
// Commands recognize the following reasons of refusals, and act on them.
pub const NO_WORKING_ADDRESS: &str = "no_working_address";
pub const STRANDS_ROUTERS: &str = "strands_routers";
pub const REACH_UNKNOWN: &str = "reach_unknown";
pub const CHANGE_IN_PROGRESS: &str = "change_in_progress";
pub const NOT_INSTALLED: &str = "not_installed";
pub const LOSES_QUORUM: &str = "loses_quorum";
pub const ALREADY_MEMBER: &str = "already_member";
/// The reason of a request that found no leader with a majority.
pub const NO_LEADER: &str = "no_leader";
const REASON: &str = pilothouse_proto::REASON_KEY;
const HINT: &str = "pilothouse-hint";

const RETRY_AFTER: &str = "pilothouse-retry-after-ms";
/// Router protocols that the cluster supports.
const SUPPORTED: &str = "pilothouse-supported";
/// Router protocols that the router supports.
const OFFERED: &str = "pilothouse-offered";
/// Hint for a controller that already serves as many snapshots as it may.
const COPIES: &str = "wait for one of them, or ask another controller";
/// Hint for controllers without certificates.
const NO_TRUST: &str =
    "give the controllers certificates (`pilothouse pki init`): a token contains the certificates to trust";
/// Hint for banned routers.
const ALLOW: &str = "if its certificate was stolen, get a new one (`pilothouse help security`); else ask for \
                     `pilothouse routers unban ID`";

/// Creates a status from a code, a stable reason, a message and a hint. The hint is empty if the message already says
/// what to do.
pub fn refusal(code: Code, reason: &str, message: impl Into<String>, hint: &str) -> Status {
    let mut metadata = MetadataMap::new();
    for (key, text) in [(REASON, reason), (HINT, hint)] {
        if let Ok(value) = MetadataValue::<Ascii>::try_from(text)
            && !text.is_empty()
        {
            metadata.insert(key, value);
        }
    }
    let message = message.into();
    let message = if hint.is_empty() {
        message
    } else {
        format!("{message}; {hint}")
    };
    Status::with_metadata(code, message, metadata)
}

/// The stable reason of a status; `None` if the status does not come from Pilothouse.
pub fn reason_of(status: &Status) -> Option<&str> {
    status.metadata().get(REASON).and_then(|value| value.to_str().ok())
}

/// The hint of a status; `None` if it has none, as when its message already says what to do.
pub fn hint_of(status: &Status) -> Option<&str> {
    status.metadata().get(HINT).and_then(|value| value.to_str().ok())
}

/// Creates a status for an error that ends by itself. The message and the metadata state when the client may try again.
pub fn temporary_refusal(reason: &str, message: &str, retry_after_ms: u64) -> Status {
    let hint = format!("try again in {retry_after_ms} ms");
    let mut status = refusal(Code::ResourceExhausted, reason, message, &hint);
    status.metadata_mut().insert(RETRY_AFTER, retry_after_ms.into());
    status
}

/// The time after which the client may try again; `None` if the status does not state it.
pub fn retry_after_of(status: &Status) -> Option<Duration> {
    let text = status.metadata().get(RETRY_AFTER)?.to_str().ok()?;
    text.parse().ok().map(Duration::from_millis)
}

/// Splits a message from the hint that it ends with.
pub fn message_and_hint(message: &str, hint: Option<&str>) -> (String, String) {
    let hint = hint.unwrap_or_default();
    let words = message
        .strip_suffix(hint)
        .and_then(|words| words.strip_suffix("; "))
        .unwrap_or(message);
    (words.to_owned(), hint.to_owned())
}

impl RegisterError {
    /// Wraps an error of the leader.
    pub fn passed(status: &Status) -> Self {
        Self::Forwarded(ForwardedError::of(status))
    }
}

impl ForwardedError {
    pub fn of(status: &Status) -> Self {
        let reason = reason_of(status).unwrap_or("refused").to_owned();
        let (message, hint) = message_and_hint(status.message(), hint_of(status));
        Self {
            code: status.code(),
            reason,
            message,
            hint,
        }
    }
}

impl From<NotServing> for Status {
    fn from(why: NotServing) -> Self {
        let code = match why {
            NotServing::Full { .. } | NotServing::TooManyWatches { .. } | NotServing::TooOften { .. } => {
                Code::ResourceExhausted
            }
            NotServing::Banned => Code::PermissionDenied,
            _ => Code::Unavailable,
        };
        refusal(code, not_serving_reason(why), why.to_string(), not_serving_hint(why))
    }
}

/// Whether a controller has refused because it is still catching up, which usually ends in a moment.
pub fn is_not_ready(status: &Status) -> bool {
    reason_of(status) == Some(not_serving_reason(NotServing::NotReady))
}

pub fn not_serving_reason(why: NotServing) -> &'static str {
    why.into()
}

pub const fn not_serving_hint(why: NotServing) -> &'static str {
    match why {
        NotServing::NotReady => "try another controller, or this one again in a moment",
        NotServing::NotMember => "try another controller; the log of this one says what it waits for",
        NotServing::Draining | NotServing::Full { .. } | NotServing::NoLeader => "try another controller",
        NotServing::Banned => ALLOW,
        NotServing::TooOften { .. } => {
            "keep sessions open instead of opening new ones; if this repeats, two routers use the same id"
        }
        NotServing::TooManyWatches { .. } => "end one of them, or open a session, which provides the same lists",
    }
}

impl From<RegisterError> for Status {
    fn from(error: RegisterError) -> Self {
        let message = error.to_string();
        match error {
            RegisterError::NotServing(why) => why.into(),
            RegisterError::Refused(why) => registration_refused(&why),
            RegisterError::NoLeader { .. } => refusal(
                Code::Unavailable,
                NO_LEADER,
                message,
                "repeat the same registration, which is safe; `pilothouse cluster status` shows the leader",
            ),
            RegisterError::Overloaded { .. } => refusal(
                Code::ResourceExhausted,
                "overloaded",
                message,
                "repeat the same registration in a moment",
            ),
            RegisterError::NoRoom(_) => refusal(
                Code::ResourceExhausted,
                "disk_full",
                message,
                "free space on that disk; the controller list is served meanwhile, and registrations are accepted again by \
                 themselves",
            ),
            RegisterError::TooFast { retry_after_ms, .. } => temporary_refusal("too_fast", &message, retry_after_ms),
            RegisterError::Superseded { .. } => refusal(
                Code::AlreadyExists,
                "superseded",
                message,
                "keep this boot id, and try again later; give each router its own id",
            ),
            RegisterError::TooManyHops { .. } => refusal(
                Code::Unavailable,
                "too_many_hops",
                message,
                "repeat the same registration in a moment",
            ),
            RegisterError::Forwarded(passed) => refusal(passed.code, &passed.reason, message, &passed.hint),
        }
    }
}

fn registration_refused(why: &RegistrationRefusal) -> Status {
    let (code, reason, hint) = match why {
        RegistrationRefusal::Stale { .. } => (
            Code::FailedPrecondition,
            "stale_registration",
            "nothing to do if the router restarted; otherwise give each router its own id",
        ),
        RegistrationRefusal::Conflict { .. } => (
            Code::AlreadyExists,
            "registration_conflict",
            "increase the sequence number with every change",
        ),
        RegistrationRefusal::Full { .. } => (
            Code::ResourceExhausted,
            "routers_full",
            "an operator can delete routers that no longer exist: `pilothouse routers forget`",
        ),
        RegistrationRefusal::OverLimit { .. } => (Code::InvalidArgument, "over_limit", "shorten it"),
        RegistrationRefusal::Banned { .. } => (Code::PermissionDenied, "banned", ALLOW),
    };
    refusal(code, reason, why.to_string(), hint)
}

impl From<EnrolmentError> for Status {
    fn from(error: EnrolmentError) -> Self {
        let message = error.to_string();
        let code = error.code();
        match error {
            EnrolmentError::Invalid { .. } => refusal(Code::InvalidArgument, code, message, ""),
            EnrolmentError::Refused(why) => refusal(Code::PermissionDenied, why.public_code(), message, why.hint()),
            EnrolmentError::NotReached { .. } | EnrolmentError::OutdatedInvitation => {
                refusal(Code::FailedPrecondition, code, message, "")
            }
            EnrolmentError::NoGrace(_) => refusal(Code::PermissionDenied, code, message, GraceRefusal::HINT),
            EnrolmentError::TooOften { retry_after_ms, .. } => temporary_refusal(code, &message, retry_after_ms),
            EnrolmentError::NoIssuer => refusal(
                Code::FailedPrecondition,
                code,
                message,
                "ask another controller, or give this one tls.router_issuer",
            ),
            EnrolmentError::NoTrust => refusal(
                Code::FailedPrecondition,
                code,
                message,
                "give it certificates: `pilothouse pki init`",
            ),
            EnrolmentError::NotServing(why) => why.into(),
            EnrolmentError::NoLeader { .. } => refusal(
                Code::Unavailable,
                code,
                message,
                "try again: the same key may use its token again",
            ),
            EnrolmentError::NotSigned { .. } => refusal(
                Code::Internal,
                code,
                message,
                "look at tls.router_issuer of this controller, or ask another one: the same key may use its token again",
            ),
        }
    }
}

/// The status for a router that is incompatible with the cluster. The protocols of both sides are also in the metadata
/// `pilothouse-supported` and `pilothouse-offered`, each as `MIN-MAX`.
pub fn incompatible(why: &Incompatible) -> Status {
    let mut status = refusal(Code::FailedPrecondition, why.code(), why.to_string(), why.hint());
    if let Incompatible::Protocol { ours, theirs } = why {
        for (key, range) in [(SUPPORTED, ours), (OFFERED, theirs)] {
            if let Ok(value) = format!("{}-{}", range.min(), range.max()).parse() {
                status.metadata_mut().insert(key, value);
            }
        }
    }
    status
}

impl From<InvalidRequest> for Status {
    fn from(why: InvalidRequest) -> Self {
        refusal(Code::InvalidArgument, "invalid", why.to_string(), "")
    }
}

/// Hint for a controller whose files were deleted or replaced. Its memory may hold the last copy of the data.
pub(crate) const SAVE_FIRST: &str = "do not restart a controller that has lost its data: first run \
                                     `pilothouse snapshot save --stale FILE`, then follow `pilothouse help recovery`";
const REPAIR_LINK: &str = "first open the peer port between their hosts, and wait until `pilothouse check` no longer \
                           reports link_down";
const STRANDS: &str = "repair that first: `pilothouse routers show ID --live` shows the cause; to continue anyway, add --accept-risk \
     strand-routers";
/// The hint of [`AdminError::RolledBack`].
pub const ROLLED_BACK: &str = "`cluster services set` still stores its change; set each service as `pilothouse router list` \
    on a router's host shows it, and add --accept-risk strand-routers only to the last; see `pilothouse help recovery`";
const FIT_VOTERS: &str = "see `pilothouse cluster status` for voters that are up and caught up";
const AT_RISK: &str = "see `pilothouse cluster services`; to do it anyway, add `--accept-risk strand-routers`";
const NOT_WORKING: &str = "see `pilothouse cluster services`: make another server work, or switch the primary \
                           over, and repeat the command; to continue anyway, add --accept-risk strand-routers";
pub const FOREIGN_CURSOR: &str = "foreign_cursor";
pub(crate) const TOO_MANY_STREAMS: &str = "too_many_streams";
const CURSOR_AHEAD: &str = "try another controller; if all of them say this, start with an empty cursor";
const START_ANEW: &str = "check the addresses of the controllers; to follow this cluster, start with an empty cursor";
const LEADER_CHANGING: &str = "the leader is changing: try again in a moment";
const REPEAT_OR_ACCEPT: &str = "repeat the command; to continue anyway, add --accept-risk strand-routers";

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        use Code::{Aborted, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted, Unavailable};
        let (code, reason, hint): (_, &str, &str) = match &error {
            AdminError::Refused(why) => (FailedPrecondition, why.code(), why.hint()),
            AdminError::Command(why) => (FailedPrecondition, why.code(), why.hint()),
            AdminError::Token(why) => (FailedPrecondition, why.code(), why.hint()),
            AdminError::NoTrust => (FailedPrecondition, "no_trust", NO_TRUST),
            AdminError::NotInstalled { .. } => (FailedPrecondition, NOT_INSTALLED, ""),
            AdminError::Invalid { .. } => (InvalidArgument, "invalid", ""),
            AdminError::NoLeader => (
                Unavailable,
                NO_LEADER,
                "try again in a moment; if this continues, start the controllers that `pilothouse cluster status` \
                 shows as missing",
            ),
            AdminError::NotMember => (
                FailedPrecondition,
                "not_member",
                "`pilothouse status` on its host says why; start all controllers of a new cluster, or else ask a member",
            ),
            AdminError::TooManyHops { .. } => (Unavailable, "too_many_hops", LEADER_CHANGING),
            AdminError::CursorAhead => (Unavailable, "cursor_ahead", CURSOR_AHEAD),
            AdminError::ForeignCursor => (FailedPrecondition, FOREIGN_CURSOR, START_ANEW),
            AdminError::TooManyStreams { .. } => (ResourceExhausted, TOO_MANY_STREAMS, "try another controller"),
            AdminError::LeaderUnreachable { .. } => (
                Unavailable,
                LEADER_UNREACHABLE,
                "the leader is down or cut off, and may have made the change: look at `pilothouse cluster status` \
                 before you repeat it",
            ),
            AdminError::Forwarded(passed) => (passed.code, &passed.reason, &passed.hint),
            AdminError::ChangeInProgress => (
                FailedPrecondition,
                CHANGE_IN_PROGRESS,
                "wait until it is complete: `pilothouse cluster status` shows one voter set then",
            ),
            AdminError::NotAddable { hint, .. } => (FailedPrecondition, "not_addable", hint),
            AdminError::StepFailed { .. } => (
                Aborted,
                "step_failed",
                "earlier steps stay in effect: check `pilothouse cluster status`, then repeat the command",
            ),
            AdminError::StrandsRouters { .. } => (FailedPrecondition, STRANDS_ROUTERS, STRANDS),
            AdminError::StrandsOutputs { .. } => (FailedPrecondition, STRANDS_ROUTERS, STRANDS),
            AdminError::NoWorkingAddress { .. } => (FailedPrecondition, NO_WORKING_ADDRESS, NOT_WORKING),
            AdminError::InvalidDefinition { hint, .. } => (FailedPrecondition, "invalid_definition", *hint),
            AdminError::ServiceAtRisk { .. } => (FailedPrecondition, "service_at_risk", AT_RISK),
            AdminError::RolledBack => (FailedPrecondition, "rolled_back", ROLLED_BACK),
            AdminError::ReachUnknown { .. } => (FailedPrecondition, REACH_UNKNOWN, REPEAT_OR_ACCEPT),
            AdminError::NotAsked { .. } => (Unavailable, "not_asked", "`pilothouse check` shows why"),
            AdminError::StorageLost { .. } => (Unavailable, NO_LEADER, SAVE_FIRST),
            AdminError::LinkNeeded { .. } => (FailedPrecondition, LOSES_QUORUM, REPAIR_LINK),
            AdminError::CopyGone => (NotFound, "copy_gone", "save it again from the beginning"),
            AdminError::TooManyCopies { .. } => (ResourceExhausted, "too_many_copies", COPIES),
            AdminError::UpgradeBlocked { blockers, .. } => {
                let hint = blockers
                    .first()
                    .map_or("see `pilothouse cluster upgrade status`", Blocker::hint);
                (FailedPrecondition, "upgrade_blocked", hint)
            }
            AdminError::LeaderTooOld { .. } => (
                FailedPrecondition,
                LEADER_TOO_OLD,
                "upgrade it first; until then its version sets the feature level",
            ),
            AdminError::TransferFailed { .. } => (FailedPrecondition, "transfer_failed", FIT_VOTERS),
        };
        refusal(code, reason, error.to_string(), hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_states_the_protocols_of_both_sides() {
        use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
        let [ours, theirs] = [(1, 2), (7, 9)].map(|(min, max)| {
            let version = |number| ProtocolVersion::new(number).unwrap();
            ProtocolRange::new(version(min), version(max)).unwrap()
        });
        let status = incompatible(&Incompatible::Protocol { ours, theirs });
        assert_eq!(reason_of(&status), Some("no_common_protocol"));
        let said = [SUPPORTED, OFFERED].map(|key| status.metadata().get(key).unwrap().to_str().unwrap());
        assert_eq!(said, ["1-2", "7-9"]);
        assert!(
            status.message().contains("serves 1 to 2") && status.message().contains("supports 7 to 9"),
            "{status}"
        );
    }

    #[test]
    fn status_states_when_to_try_again() {
        let status = temporary_refusal("too_fast", "too often", 500);
        assert_eq!(
            (reason_of(&status), retry_after_of(&status)),
            (Some("too_fast"), Some(Duration::from_millis(500)))
        );
        assert_eq!(status.message(), "too often; try again in 500 ms");
        assert_eq!(retry_after_of(&Status::unavailable("")), None);
    }

    #[test]
    fn reasons_that_commands_act_on_are_those_of_the_refusals() {
        use pilothouse_domain::membership_change::Refusal;
        let id = pilothouse_domain::fixtures::id(1);
        assert_eq!(Refusal::LosesQuorum { needed: 2, live: 1 }.code(), LOSES_QUORUM);
        assert_eq!(Refusal::AlreadyMember { id }.code(), ALREADY_MEMBER);
        assert_eq!(Refusal::ChangeInProgress.code(), CHANGE_IN_PROGRESS);
    }
}
