//! The problems of the controllers: their majority, each member, and the conditions that they report.
//!
//! A member is *silent* if it does not respond to the controller that made the status. It has *withdrawn* if it has
//! stopped voting because its files were deleted or replaced. In either case it is *out*.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeSet;

use super::majority::{self, has_withdrawn};
use super::{conditions, is_reported, severity_of};
use crate::convert::status::MemberState;
use crate::view::{HasView as _, Respondent, warning_of};
use pilothouse_domain::host_names::with_current_address;
use pilothouse_domain::membership_change::CAUGHT_UP_LAG_ENTRIES_MAX;
use pilothouse_domain::text::counted;
use pilothouse_ops::Findings;
use pilothouse_ops::events::{Kind, Severity, Subject};
use pilothouse_proto::admin::{MemberStatus, StatusResponse};
use pilothouse_proto::router::ReportedEvent;

pub(super) fn add(status: &StatusResponse, findings: &mut Findings) {
    add_majority(status, findings);
    add_members(status, findings);
    if has_confirmed_leader(status) {
        add_tolerance(status, findings);
        add_lag(status, findings);
    }
}

/// Whether the status names a leader, and has no warning that it may be outdated.
pub(super) fn has_confirmed_leader(status: &StatusResponse) -> bool {
    status.leader != 0 && warning_of(status).is_none()
}

/// How a message names a member.
pub fn label(member: &MemberStatus) -> String {
    let peers = Vec::from_iter(member.peer.iter().flat_map(|peer| peer.parse()));
    with_current_address(&member.name, &peers)
}

/// Whether a member is silent, or has withdrawn. Other checks use this to leave out the problems that only follow from
/// that.
pub(super) fn is_out(member: &MemberStatus) -> bool {
    MemberState::of(member).is_silent() || has_withdrawn(member)
}

fn add_majority(status: &StatusResponse, findings: &mut Findings) {
    // The controller that responded still waits for its new cluster to form.
    if let Some(obstacle) = &status.founding_obstacle {
        findings.fail("quorum", &obstacle.message, &obstacle.hint);
        return;
    }
    let hint = match status.respondent() {
        Respondent::Blank => "start all controllers of a new cluster; this controller's log says what it waits for",
        Respondent::Removed => "ask a controller that is still a member",
        _ if status.leader == 0 => {
            findings.fail("quorum", majority::message(status), majority::hint(status));
            return;
        }
        _ => "if this lasts, check that the leader runs, and that the other controllers reach its admin port",
    };
    if let Some(warning) = warning_of(status) {
        findings.fail("quorum", warning, hint);
    }
    findings.otherwise_pass(
        "quorum",
        format!("controller {} leads in term {}", status.leader, status.term),
    );
}

fn add_members(status: &StatusResponse, findings: &mut Findings) {
    // A replacement needs a leader.
    let hint = match status.leader {
        0 => "start that controller, or repair the network to it",
        _ => {
            "start that controller, or repair the network to it; if it is lost for good, follow `pilothouse help \
             recovery`"
        }
    };
    // A member that has withdrawn reports that itself, so `add_conditions` shows it.
    for member in status
        .members
        .iter()
        .filter(|member| is_out(member) && !has_withdrawn(member))
    {
        match conditions(status).find(|condition| explains_an_absence(condition) && is_about(condition, member)) {
            Some(cause) => {
                let message = cause.message.replacen(&member.name, &label(member), 1);
                findings.fail("members", message, &cause.hint);
            }
            None => findings.fail("members", format!("{} does not respond", label(member)), hint),
        }
    }
    findings.otherwise_pass("members", "all members respond");
    for member in status.members.iter().filter(|member| member.drained) {
        let hint = format!("after the maintenance, run `pilothouse cluster undrain {}`", member.id);
        findings.warn("members", format!("{} is drained", label(member)), hint);
    }
}

fn add_tolerance(status: &StatusResponse, findings: &mut Findings) {
    if status.failure_tolerance == 0 {
        let hint = if status.voter_sets.iter().any(|set| set.ids.len() < 3) {
            "a cluster needs three voters to survive a failure: add controllers with `pilothouse cluster invite`"
        } else {
            "stop no other controller until all voters are in service and reach each other"
        };
        findings.warn(
            "tolerance",
            "if one more controller fails, the cluster may accept no changes; routers would keep forwarding",
            hint,
        );
    }
    findings.otherwise_pass(
        "tolerance",
        format!("{} may fail", counted(status.failure_tolerance, "voter")),
    );
}

fn add_lag(status: &StatusResponse, findings: &mut Findings) {
    for member in status
        .members
        .iter()
        .filter(|member| MemberState::of(member) == MemberState::Up)
    {
        if member.lag_entries <= CAUGHT_UP_LAG_ENTRIES_MAX {
            continue;
        }
        // If the leader cannot commit, all members seem to lag. That condition is reported instead, and this check
        // neither fails nor passes.
        if is_reported(status, Kind::WritesStalled) {
            return;
        }
        let hint = "wait until it has caught up; if it does not, check its disk and its network";
        findings.fail("lag", format!("{} lags far behind the leader", label(member)), hint);
    }
    findings.otherwise_pass("lag", "the members that are up have caught up");
}

/// Adds the members' conditions, except those of the severity `Info` and those that another check covers.
pub(super) fn add_conditions(status: &StatusResponse, findings: &mut Findings) {
    // Former leaders still report what they have found about the cluster, but the leader's report is the newest.
    let mut members = Vec::from_iter(&status.members);
    members.sort_by_key(|member| member.id != status.leader);
    let mut shown = BTreeSet::new();
    for member in members {
        for condition in &member.conditions {
            let severity = severity_of(condition);
            if severity == Severity::Info || has_own_check(condition, status) {
                continue;
            }
            // Several members may report the same condition of the cluster. `shown` records the first report, and the
            // others are skipped.
            let copies = [Kind::MemberTwice, Kind::RouterTwice].map(Kind::as_str);
            let is_shared = Kind::is_of_the_cluster(&condition.code) || copies.contains(&condition.code.as_str());
            if is_shared && !shown.insert((&condition.code, &condition.subject)) {
                continue;
            }
            if let Some(back) = returned_member(condition, status) {
                let message = format!("{} has only just returned, so its alarm has not ended yet", label(back));
                findings.push(
                    severity,
                    &condition.code,
                    &message,
                    "no action needed if it stays up for 10 s",
                );
                continue;
            }
            let message = format!("{} (reported by {})", condition.message, label(member));
            findings.push(severity, &condition.code, &message, &condition.hint);
        }
    }
}

/// If the condition is `member_down` and its member is up again, returns that member. The condition lasts a little
/// longer, to see whether the member stays up.
fn returned_member<'a>(condition: &ReportedEvent, status: &'a StatusResponse) -> Option<&'a MemberStatus> {
    let member = status.members.iter().find(|member| is_about(condition, member))?;
    (condition.code == Kind::MemberDown.as_str() && MemberState::of(member) == MemberState::Up).then_some(member)
}

/// Whether a condition says why a member is out, although a process answers at its address.
fn explains_an_absence(condition: &ReportedEvent) -> bool {
    [
        Kind::MemberBlank,
        Kind::MemberForeign,
        Kind::MemberTlsFailed,
        Kind::AddressTaken,
    ]
    .map(Kind::as_str)
    .contains(&condition.code.as_str())
}

fn is_about(condition: &ReportedEvent, member: &MemberStatus) -> bool {
    condition.subject == Subject::Controller(member.id.to_string()).to_string()
}

/// Whether another finding says what this condition does.
fn has_own_check(condition: &ReportedEvent, status: &StatusResponse) -> bool {
    let code = condition.code.as_str();
    if code == Kind::MemberDown.as_str() || explains_an_absence(condition) {
        let mut out = status.members.iter().filter(|member| is_out(member));
        return out.any(|member| is_about(condition, member));
    }
    Kind::is_of_a_service(code)
        || (status.leader == 0 && [Kind::NoLeader, Kind::QuorumLost].map(Kind::as_str).contains(&code))
}
