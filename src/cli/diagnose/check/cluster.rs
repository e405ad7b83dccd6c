//! Judges a cluster and its routers by the responses of the controllers. Pure.

use std::collections::BTreeSet;

use super::host::grade;
use crate::cluster::render::write_blocker;
use crate::cluster::render_daemon::InspectionResult;
use crate::routers::render_fleet::spread;
use crate::shell::output::checks::{Findings, Grade};
use crate::shell::output::text::listed;
use crate::shell::output::view::View;
use pilothouse_domain::certificates::grace::Standing;
use pilothouse_domain::membership_change::CAUGHT_UP_LAG_ENTRIES_MAX;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::text::counted;
use pilothouse_ops::events::{Kind, Subject};
use pilothouse_proto::admin::{MemberStatus, RouterGroup, RouterSummary, StatusResponse, UpgradeResponse};
use pilothouse_proto::router::ReportedEvent;
use pilothouse_tls::{Expiry, Validity};

pub(super) const HASHES: &str = "hashes";
const DAY_S: i64 = 24 * 60 * 60;
const OF_CHECKS: [Kind; 6] = [
    Kind::ServerUnresolved,
    Kind::AddressFlapping,
    Kind::ChecksDiffer,
    Kind::CheckDisagrees,
    Kind::CheckIneffective,
    Kind::PrimaryIgnored,
];

pub(super) fn controllers(
    status: &StatusResponse,
    upgrade: &UpgradeResponse,
    members: &[InspectionResult],
    operator: Option<Validity>,
    now_s: i64,
) -> Findings {
    let mut findings = Findings::default();
    super::services::add(status, &mut findings);
    replication(status, &mut findings);
    // A member that is down is one finding, whatever else follows from it.
    let down: Vec<_> = status.members.iter().filter(|member| is_down(member)).collect();
    builds(upgrade, &down, &mut findings);
    certificate_ends(members, operator, now_s, &mut findings);
    addresses(status, members, &mut findings);
    let mut shown = BTreeSet::new();
    for member in &status.members {
        for one in member
            .conditions
            .iter()
            .filter(|one| one.severity != "info" && !has_own_line(one, status))
        {
            // A former leader still reports what it has found about the checks.
            if OF_CHECKS.map(Kind::as_str).contains(&one.code.as_str()) && !shown.insert((&one.code, &one.subject)) {
                continue;
            }
            findings.push(
                grade(one.severity == "error", true),
                &one.code,
                &format!("{} (reported by {})", one.message, member.name),
                &one.hint,
            );
        }
    }
    findings
}

/// Whether another finding says what this condition does.
fn has_own_line(condition: &ReportedEvent, status: &StatusResponse) -> bool {
    let code = condition.code.as_str();
    let is_about = |member: &MemberStatus| condition.subject == Subject::Controller(member.id.to_string()).to_string();
    Kind::is_of_a_service(code)
        || code == Kind::MemberDown.as_str() && status.members.iter().any(|member| is_down(member) && is_about(member))
        || status.leader == 0 && [Kind::NoLeader, Kind::QuorumLost].map(Kind::as_str).contains(&code)
}

fn is_down(member: &MemberStatus) -> bool {
    ["down", "unreachable"].contains(&member.state.as_str())
}

fn replication(status: &StatusResponse, findings: &mut Findings) {
    let doubt = if status.leader == 0 {
        Some(format!("no leader, {}", write_blocker(status)))
    } else {
        View::of(status).warning()
    };
    let leads = format!("controller {} leads in term {}", status.leader, status.term);
    findings.expect_none(
        "quorum",
        &leads,
        Vec::from_iter(doubt.clone()),
        Grade::Fail,
        "start a majority of the voters; if it is lost: `pilothouse help recovery`",
    );
    let those = |what: &str, is: fn(&MemberStatus) -> bool| {
        status
            .members
            .iter()
            .filter(|member| is(member))
            .map(|member| format!("{} {what}", member.name))
            .collect::<Vec<_>>()
    };
    let down = those("does not respond", is_down);
    findings.expect_none(
        "members",
        "all members respond",
        down,
        Grade::Fail,
        "start it, or run `pilothouse cluster replace`",
    );
    for drained in those("is drained", |member| member.drained) {
        findings.push(
            Grade::Warn,
            "members",
            &drained,
            "after the maintenance, run `pilothouse cluster undrain`",
        );
    }
    // Only a confirmed leader knows the rest.
    if doubt.is_none() {
        let spare = format!("{} may fail", counted(status.failure_tolerance, "voter"));
        findings.push(
            grade(false, status.failure_tolerance == 0),
            "tolerance",
            &spare,
            "three voters that are up tolerate one failure",
        );
        let behind = those("lags far behind", |member| {
            member.state == "up" && member.lag_entries > CAUGHT_UP_LAG_ENTRIES_MAX
        });
        findings.expect_none(
            "lag",
            "the members that are up have caught up",
            behind,
            Grade::Fail,
            "wait, or look at its disk and its network",
        );
    }
}

fn builds(upgrade: &UpgradeResponse, down: &[&MemberStatus], findings: &mut Findings) {
    let with = |state: &str| {
        upgrade
            .builds
            .iter()
            .filter(|build| {
                build.state == state && (state == "differs" || down.iter().all(|one| one.name != build.name))
            })
            .map(|build| &build.name)
            .collect::<Vec<_>>()
    };
    let (differ, unknown) = (with("differs"), with("unknown"));
    let finding = match (differ.is_empty(), unknown.is_empty()) {
        (false, _) => format!("the state differs on {}", listed(&differ)),
        (true, false) => format!("the state was not compared with {}", listed(&unknown)),
        (true, true) => "the members that are up have the same state".to_owned(),
    };
    findings.push(
        grade(!differ.is_empty(), !unknown.is_empty()),
        HASHES,
        &finding,
        "see `pilothouse cluster upgrade status`",
    );
    let versions: BTreeSet<_> = upgrade
        .builds
        .iter()
        .map(|build| build.software_version.as_str())
        .filter(|version| !version.is_empty())
        .collect();
    let unfinished = versions.len() > 1 || upgrade.target > upgrade.feature_level;
    let finding = format!(
        "{} at feature level {}",
        listed(&oldest_first(versions)),
        upgrade.feature_level
    );
    findings.push(
        grade(false, unfinished),
        "versions",
        &finding,
        "complete the upgrade: `pilothouse help upgrades`",
    );
}

/// As text, 0.10 would come before 0.9.
fn oldest_first(versions: BTreeSet<&str>) -> Vec<&str> {
    let mut versions = Vec::from_iter(versions);
    versions.sort_by_key(|version| Vec::from_iter(version.split('.').map(|part| part.parse::<u64>().ok())));
    versions
}

fn certificate_ends(members: &[InspectionResult], operator: Option<Validity>, now_s: i64, findings: &mut Findings) {
    let responded = || members.iter().flat_map(|(_, own)| own);
    let certificates = responded().flat_map(|own| {
        own.certificates
            .iter()
            .map(|one| (one.not_after_s, one.name.as_str(), own.name.as_str()))
    });
    let certificates = certificates.chain(operator.map(|own| (own.not_after, "certificate", "this operator")));
    if let Some((end_s, file, owner)) = certificates.min() {
        // Each controller judges "soon" by the whole lifetime.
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

/// `inspected` is in the order of the members.
fn addresses(status: &StatusResponse, inspected: &[InspectionResult], findings: &mut Findings) {
    let up = status
        .members
        .iter()
        .zip(inspected)
        .filter(|(member, _)| !is_down(member));
    let silent = up.filter_map(|(_, (_, own))| own.clone().err());
    let is_of_down = |id| status.members.iter().any(|one| one.id == id && is_down(one));
    let blocked = inspected.iter().flat_map(|(_, own)| own).flat_map(|own| {
        own.addresses
            .iter()
            .filter(|at| !at.failure.is_empty() && !is_of_down(at.controller))
            .map(|at| format!("{} does not reach the {}: {}", own.name, at.name, at.failure))
    });
    let hint = "check the process, the firewall and `pilothouse cluster members`";
    findings.expect_none(
        "addresses",
        "the members that are up reach each other",
        silent.chain(blocked).collect(),
        Grade::Warn,
        hint,
    );
}

pub(super) fn routers(summary: &RouterSummary) -> Findings {
    let mut findings = Findings::default();
    let silent = summary
        .unreachable
        .iter()
        .map(|id| format!("controller {id} did not report its routers"));
    findings.expect_none(
        "reports",
        "all controllers reported their routers",
        silent.chain(View::of(summary).warning()).collect(),
        Grade::Warn,
        "run `pilothouse check`",
    );
    let (live, newest) = (
        "see `pilothouse routers show ID --live`",
        ProtocolRange::SUPPORTED.max().get().to_string(),
    );
    let away = describe_groups("", &summary.by_state, |state| state == "disconnected");
    findings.expect_none(
        "sessions",
        "every router has a session",
        away,
        Grade::Warn,
        "run `pilothouse status` on their hosts",
    );
    findings.expect_none(
        "lists",
        &spread(summary),
        describe_groups("", &summary.by_state, |state| state == "behind"),
        Grade::Fail,
        live,
    );
    let refusing = describe_groups("refusing the list as ", &summary.by_refusal, |_| true);
    findings.expect_none(
        "refusals",
        "no router refuses the list",
        refusing,
        Grade::Fail,
        "see `pilothouse events --router ID`",
    );
    for condition in describe_groups("with the condition ", &summary.by_condition, |_| true) {
        let hint = if condition.contains(Kind::ClockWrong.as_str()) {
            "see `pilothouse routers show ID`; after a suspend of the controllers, this can last for ten minutes"
        } else {
            "see `pilothouse routers show ID`"
        };
        findings.push(Grade::Warn, "conditions", &condition, hint);
    }
    certificates(summary, &mut findings);
    let fallbacks = describe_groups("on the fallback ", &summary.by_source, |source| {
        !["newest", "unknown"].contains(&source)
    });
    findings.expect_none(
        "fallbacks",
        "no router runs on a fallback",
        fallbacks,
        Grade::Warn,
        live,
    );
    let old = describe_groups("with protocol ", &summary.by_protocol, |protocol| protocol != newest);
    findings.expect_none(
        "protocols",
        "no router uses an old protocol",
        old,
        Grade::Warn,
        "upgrade them: they cannot verify lists",
    );
    findings
}

fn certificates(summary: &RouterSummary, findings: &mut Findings) {
    let grades = [
        (Standing::Untrusted, Grade::Fail),
        (Standing::Expired, Grade::Warn),
        (Standing::Expiring, Grade::Warn),
    ];
    for (standing, grade) in grades {
        let is_it = |state: &str| state.parse() == Ok(standing);
        for those in describe_groups("whose certificate is ", &summary.by_certificate, is_it) {
            findings.push(grade, "certificates", &those, "see `pilothouse routers show ID`");
        }
    }
}

/// One line for each group whose name matches.
fn describe_groups(what: &str, groups: &[RouterGroup], matches: impl Fn(&str) -> bool) -> Vec<String> {
    let line = |group: &RouterGroup| {
        let (routers, examples) = (counted(group.count, "router"), listed(&group.examples));
        format!("{routers} {what}{}, among them {examples}", group.name)
    };
    groups.iter().filter(|group| matches(&group.name)).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::output::console::Style;
    use crate::shell::output::text::golden;
    use pilothouse_proto::admin::{Build, Certificate, Inspection, Probe};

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
        let findings = controllers(
            &status,
            &UpgradeResponse {
                builds,
                ..Default::default()
            },
            &[(String::new(), Ok(own))],
            None,
            100,
        );
        golden("check.txt", &findings.text(Style::PLAIN));
        golden("check.xml", &findings.junit());
    }

    #[test]
    fn orders_versions_by_their_numbers() {
        let versions = ["0.9.0", "0.10.0", "1.0.0"];
        assert_eq!(oldest_first(versions.into()), versions);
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
        golden("check-routers.txt", &routers(&summary).text(Style::PLAIN));
    }
}
