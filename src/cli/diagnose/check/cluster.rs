//! The checks of a cluster that only the command can make, because it asks each member and has the operator's
//! certificate. Nothing here does I/O.
//!
//! An `InspectionResult` is a member's label, with that member's report about itself or the reason why it gave none.

use crate::cluster::render_daemon::InspectionResult;
use pilothouse_console::output::checks::grade;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;
use pilothouse_ops::events::{Kind, Subject};
use pilothouse_proto::admin::{MemberStatus, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;
use pilothouse_tls::{Expiry, Validity};

const DAY_S: i64 = 24 * 60 * 60;

fn is_down(member: &MemberStatus) -> bool {
    MemberState::of(member).is_silent()
}

/// Adds a finding about the certificate that expires first, of the members and the operator. `operator` is `None` if
/// the command uses no certificate.
pub(super) fn certificate_ends(
    members: &[InspectionResult],
    operator: Option<Validity>,
    now_s: i64,
    findings: &mut Findings,
) {
    let responded = || members.iter().flat_map(|(_, own)| own);
    let certificates = responded().flat_map(|own| {
        own.certificates
            .iter()
            .map(|one| (one.not_after_s, one.name.as_str(), own.name.as_str()))
    });
    let certificates = certificates.chain(operator.map(|own| (own.not_after, "certificate", "this operator")));
    if let Some((end_s, file, owner)) = certificates.min() {
        // What counts as soon depends on a certificate's whole lifetime, which the reports lack. So this relies on the
        // warning that each controller raises itself.
        let soon = responded()
            .flat_map(|own| &own.conditions)
            .any(|one| one.code == Kind::CertificateExpires.as_str())
            || operator.is_some_and(|own| own.expiry(now_s) != Expiry::Far);
        let finding = format!(
            "the first to expire ({file} of {owner}) has {} days left",
            end_s.saturating_sub(now_s).max(0) / DAY_S
        );
        findings.push(
            grade(end_s <= now_s, soon),
            "certificates",
            &finding,
            "renew it: `pilothouse pki rotate`",
        );
    }
}

/// Adds a finding about members that are up, but do not respond or do not reach each other. `inspected` is in the order
/// of the members.
pub(super) fn addresses(status: &StatusResponse, inspected: &[InspectionResult], findings: &mut Findings) {
    let mut problems = Vec::new();
    for (member, (_, response)) in status.members.iter().zip(inspected) {
        if !is_down(member)
            && let Err(why) = response
        {
            problems.push(why.clone());
        }
    }
    // Each member has tried to connect to the addresses of the other members, and reports a probe for each.
    for own in inspected.iter().filter_map(|(_, response)| response.as_ref().ok()) {
        let member = status.members.iter().find(|member| member.id == own.id);
        let name = member.map_or_else(|| own.name.clone(), pilothouse_rpc::problems::label);
        for probe in own.addresses.iter().filter(|probe| !probe.failure.is_empty()) {
            let target = status.members.iter().find(|target| target.id == probe.controller);
            if !target.is_some_and(|target| is_down(target) || is_misplaced(target, status)) {
                problems.push(format!("{name} does not reach the {}: {}", probe.name, probe.failure));
            }
        }
    }
    let hint = "open that port in the firewall, and check the address in `pilothouse cluster members`";
    findings.expect_none(
        "addresses",
        "the members that are up reach each other",
        problems,
        Severity::Warning,
        hint,
    );
}

/// Whether a condition already says that the member is not at its listed addresses.
fn is_misplaced(member: &MemberStatus, status: &StatusResponse) -> bool {
    let subject = Subject::Controller(member.id.to_string()).to_string();
    let codes = [Kind::AddressDiffers, Kind::AddressTaken].map(Kind::as_str);
    let mut conditions = status.members.iter().flat_map(|reporter| &reporter.conditions);
    conditions.any(|condition| condition.subject == subject && codes.contains(&condition.code.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;
    use pilothouse_console::output::checks;
    use pilothouse_console::output::console::Style;
    use pilothouse_proto::admin::{Build, Certificate, Inspection, Probe, RouterGroup, RouterSummary, UpgradeResponse};
    use pilothouse_rpc::problems;
    use pilothouse_rpc::problems::routers::Fleet;

    #[test]
    fn names_each_fault_of_a_cluster() {
        let member = |id: u64, state: &str, lag_entries| MemberStatus {
            id,
            name: format!("controller-{id}"),
            state: state.into(),
            lag_entries,
            drained: id == 4,
            ..MemberStatus::default()
        };
        let members = vec![
            member(1, "up", 0),
            member(2, "up", 129),
            member(3, "down", 900),
            member(4, "down", 0),
        ];
        let status = StatusResponse {
            cluster_id: vec![1; 16],
            leader: 1,
            answered_by: 1,
            members,
            ..Default::default()
        };
        let build = |name: &str, version: &str, state: &str| Build {
            name: name.into(),
            software_version: version.into(),
            state: state.into(),
            ..Build::default()
        };
        let builds = vec![
            build("controller-1", "0.4.0", "equal"),
            build("controller-2", "0.5.0", "differs"),
        ];
        let own = Inspection {
            name: "controller-1".into(),
            certificates: vec![Certificate {
                name: "ca-routers".into(),
                not_after_s: 99,
            }],
            addresses: vec![Probe {
                name: "peer port of controller 2".into(),
                failure: "<refused>".into(),
                controller: 2,
            }],
            ..Inspection::default()
        };
        let upgrade = UpgradeResponse {
            builds,
            ..Default::default()
        };
        let inspected = [(String::new(), Ok(own))];
        let mut findings = Findings::of(problems::list(&status, Some(&upgrade), Some(&Fleet::default())));
        certificate_ends(&inspected, None, 100, &mut findings);
        addresses(&status, &inspected, &mut findings);
        golden("check.txt", &checks::text(&findings, Style::PLAIN));
        golden("check.xml", &checks::junit(&findings));
    }

    #[test]
    fn names_each_fault_of_routers() {
        let groups = |names: &[&str]| {
            names
                .iter()
                .map(|name| RouterGroup {
                    name: (*name).into(),
                    count: 2,
                    examples: vec!["edge-1".into()],
                    controller: 0,
                })
                .collect()
        };
        let summary = RouterSummary {
            by_state: groups(&["current", "behind", "disconnected", "banned"]),
            by_refusal: groups(&["stale"]),
            by_source: groups(&["newest", "seeds"]),
            by_protocol: groups(&["2", "1"]),
            by_certificate: groups(&["valid", "renewable", "expiring", "untrusted"]),
            unreachable: vec![3],
            ..RouterSummary::default()
        };
        let listed = problems::routers::list(&Fleet {
            summary,
            examples: Vec::new(),
        });
        golden("check-routers.txt", &checks::text(&Findings::of(listed), Style::PLAIN));
    }
}
