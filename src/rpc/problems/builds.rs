//! Whether the controllers have the same data, and whether an upgrade is unfinished. It is unfinished while the
//! controllers run different versions, or while the feature level is below `UpgradeResponse::target`.

use super::HASHES;
use super::controllers::is_out;
use crate::convert::status::MemberState;
use crate::convert::upgrade::{STATE_DIFFERS, STATE_UNKNOWN};
use pilothouse_domain::release::{Release, TooOld, check_window};
use pilothouse_ops::Findings;
use pilothouse_proto::admin::{StatusResponse, UpgradeResponse};

pub(super) fn add(upgrade: &UpgradeResponse, status: &StatusResponse, findings: &mut Findings) {
    add_hashes(upgrade, status, findings);
    add_versions(upgrade, findings);
}

/// Reports the running members whose release is from before the window. The version of any other member may be outdated.
pub(super) fn add_old_members(status: &StatusResponse, findings: &mut Findings) {
    let members = status.members.iter();
    let running = Vec::from_iter(members.filter(|member| MemberState::of(member) == MemberState::Up));
    let are_all_old = running
        .iter()
        .all(|member| check_window(&member.software_version).is_err());
    for member in running {
        if let Err(too_old) = check_window(&member.software_version) {
            let message = format!("controller {} {too_old}", member.id);
            let hint = if are_all_old {
                TooOld::hint()
            } else {
                format!(
                    "restart it with version {}, or run `pilothouse cluster remove {}`",
                    Release::PREVIOUS,
                    member.id
                )
            };
            findings.fail("versions", message, hint);
        }
    }
}

/// Reports the members whose data differs or was not compared. `build.state` is the result of comparing the hash of a
/// member's replicated state with that of the responding controller.
fn add_hashes(upgrade: &UpgradeResponse, status: &StatusResponse, findings: &mut Findings) {
    let mut different = Vec::new();
    let mut unknown = Vec::new();
    for build in &upgrade.builds {
        // A member that is out has a finding of its own, so its missing comparison is not reported.
        let is_excused = status
            .members
            .iter()
            .any(|member| member.name == build.name && is_out(member));
        match build.state.as_str() {
            STATE_DIFFERS => different.push(build.name.as_str()),
            STATE_UNKNOWN if !is_excused => unknown.push(build.name.as_str()),
            _ => {}
        }
    }
    if !different.is_empty() {
        let message = format!("the data of {} differs from the leader's", different.join(", "));
        let hint = "replace the controller that `pilothouse cluster upgrade status` shows to differ from the majority";
        findings.fail(HASHES, message, hint);
    } else if !unknown.is_empty() {
        let message = format!(
            "the data of {} was not compared with a leader's yet",
            unknown.join(", ")
        );
        findings.warn(
            HASHES,
            message,
            "no action is needed: a leader repeats this comparison by itself",
        );
    }
    findings.otherwise_pass(HASHES, "the members that are up have the same state");
}

fn add_versions(upgrade: &UpgradeResponse, findings: &mut Findings) {
    let mut versions = Vec::from_iter(upgrade.builds.iter().map(|build| build.software_version.as_str()));
    versions.retain(|version| !version.is_empty());
    versions.sort_by_key(|version| (Release::of(version), *version));
    versions.dedup();
    if versions.is_empty() {
        versions.push("-");
    }
    let running = format!("{} at feature level {}", versions.join(", "), upgrade.feature_level);
    if versions.len() > 1 || upgrade.target > upgrade.feature_level {
        let message = format!("an upgrade is unfinished: the controllers run {running}");
        findings.warn(
            "versions",
            message,
            "complete it as `pilothouse help upgrades` describes",
        );
    }
    findings.otherwise_pass("versions", running);
}
