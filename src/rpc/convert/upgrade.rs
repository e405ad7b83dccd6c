//! Converts state hashes, builds, and the blockers and effects of an upgrade.
//!
//! Controllers compare their state hashes to find out whether their states are equal.
//!
//! Terms: blocker in `controller/admin/upgrade/finalizing.rs`; state hash in `raft/state/digest.rs`.

use pilothouse_domain::feature::Announcement;
use pilothouse_domain::membership::Member;
use pilothouse_domain::state::LogPosition;
use pilothouse_domain::state_digest::{Agreement, Checkpoints, HashAtIndex, StateHash};
use pilothouse_domain::upgrade::{Blocker, MemberObservation, RouterEffect};
use pilothouse_proto::{admin, relay};

/// The values of `Build::state` that are a problem.
pub(crate) const STATE_DIFFERS: &str = "differs";
pub(crate) const STATE_UNKNOWN: &str = "unknown";

pub fn checkpoints(kept: &Checkpoints) -> relay::CheckpointsResponse {
    let wire = |kept: &HashAtIndex| relay::Checkpoint {
        term: kept.position.term,
        index: kept.position.index,
        scheme: kept.hash.scheme,
        sha256: kept.hash.sha256.to_vec(),
    };
    relay::CheckpointsResponse {
        checkpoints: kept.since(None).map(wire).collect(),
    }
}

/// The state hashes of another controller. Malformed ones are ignored.
pub fn checkpoints_from_wire(answer: relay::CheckpointsResponse) -> Checkpoints {
    let hashed = |wire: relay::Checkpoint| {
        let position = LogPosition {
            term: wire.term,
            index: wire.index,
        };
        Some(HashAtIndex {
            position,
            hash: StateHash {
                scheme: wire.scheme,
                sha256: wire.sha256.try_into().ok()?,
            },
        })
    };
    answer.checkpoints.into_iter().filter_map(hashed).collect()
}

/// The build that a member runs or, if it does not respond, the one that it last announced to the cluster. The result's
/// `state` says whether the member's replicated state equals that of the observing controller.
pub fn build(
    member: &Member,
    announced: Option<&Announcement>,
    observation: Option<&MemberObservation>,
) -> admin::Build {
    let running = observation.and_then(|observation| observation.runs.as_ref());
    let (state, compared_at) = match observation.map_or(Agreement::Unknown, |observation| observation.agreement) {
        Agreement::Equal { index } => ("equal", index),
        Agreement::Differs { index } => (STATE_DIFFERS, index),
        Agreement::Unknown => (STATE_UNKNOWN, 0),
    };
    let known = running.or(announced);
    admin::Build {
        id: member.id.get(),
        name: member.name.to_string(),
        software_version: known.map(|build| build.software_version.clone()).unwrap_or_default(),
        running: running.is_some(),
        level_min: known.map_or(0, |build| build.level_min.get()),
        level_max: known.map_or(0, |build| build.level_max.get()),
        protocol_min: known.map_or(0, |build| build.protocols.min().get()),
        protocol_max: known.map_or(0, |build| build.protocols.max().get()),
        state: state.to_owned(),
        compared_at,
    }
}

pub fn blocker(blocker: &Blocker) -> admin::Blocker {
    admin::Blocker {
        reason: blocker.code().to_owned(),
        controller: blocker.controller().map_or(0, |controller| controller.get()),
        message: blocker.to_string(),
        hint: blocker.hint().to_owned(),
    }
}

/// A router that the upgrade affects. `from` and `to` are its protocol versions before and after. Both are 0 if the
/// cluster would refuse the router.
pub fn affected(id: &str, software_version: &str, effect: RouterEffect) -> admin::AffectedRouter {
    let (from, to) = match effect {
        RouterEffect::Refused => (0, 0),
        RouterEffect::ProtocolChange { from, to } => (from.get(), to.get()),
    };
    admin::AffectedRouter {
        id: id.to_string(),
        software_version: software_version.to_owned(),
        from,
        to,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_round_trip_and_malformed_ones_are_ignored() {
        let at = |index| HashAtIndex {
            position: LogPosition { term: 2, index },
            hash: StateHash {
                scheme: 1,
                sha256: [index as u8; 32],
            },
        };
        let kept: Checkpoints = [at(3), at(9)].into_iter().collect();
        let mut wire = checkpoints(&kept);
        assert_eq!(checkpoints_from_wire(wire.clone()), kept);
        wire.checkpoints[0].sha256.pop();
        assert_eq!(checkpoints_from_wire(wire), [at(9)].into_iter().collect());
    }
}
