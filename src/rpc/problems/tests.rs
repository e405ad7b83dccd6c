//! A table of situations, and the problems that each must show.

use super::*;
use pilothouse_proto::admin::{Build, MemberStatus, RouterGroup, RouterStatus, ServiceStatus, VoterSet};

/// Each row has what differs from a healthy cluster of three, its problems with `!` for an error, and words in them.
/// [`Reports::change`] explains the first column.
const SITUATIONS: &str = "
                                                   |                      |
3 is down, no tolerance                            | members! tolerance   | controller-3 does not respond
3 is down, 1 errs member_down 3, 3 hides routers   | members!             | lost for good
1 errs member_down 3                               | member_down!         | only just returned
3 is drained, no tolerance                         | members tolerance    | cluster undrain 3
2 is unreachable, 3 is unreachable, no leader      | quorum! members! members! | only 1 of 3 voters is up
2 is down, 3 is down, no leader, 1 errs no_leader 1 | quorum! members! members! | first start the missing
no leader                                          | quorum!              | an election is pending
3 is down, 3 errs storage_lost 3, 1 errs member_down 3 | storage_lost!    | reported by controller-3
no leader, 1 errs storage_lost 1, 2 errs storage_lost 2 | quorum! storage_lost! storage_lost! | save --stale
3 is down, 3 errs storage_returned 3, 1 errs member_down 3 | storage_returned! | reported by controller-3
no leader, 1 errs storage_returned 1, 2 errs storage_returned 2 | quorum! storage_returned! storage_returned! | 1 of 3 voters can vote
3 is down, 1 warns member_tls_failed 3, 1 errs member_down 3 | members!   |
no tolerance, 1 errs link_down 2                   | tolerance link_down! | reach each other
2 lags                                             | lag!                 | controller-2 lags
2 lags, 3 lags, 1 errs writes_stalled 1            | writes_stalled!      |
2 warns routers_lost 0, 1 warns routers_lost 0, 3 warns routers_lost 0 | routers_lost | by controller-1
2 warns certificate_expires 0, 3 warns certificate_expires 0 | certificate_expires certificate_expires |
3 errs member_twice 2, 1 errs member_twice 2       | member_twice!        | by controller-1
1 errs member_twice 2, 1 errs member_twice 3       | member_twice! member_twice! |
1 warns router_twice 0, 2 warns router_twice 0     | router_twice         |
2 errs of_a_newer_build 2                          | of_a_newer_build!    |
2 holds differs                                    | hashes!              | controller-2 differs
2 holds unknown                                    | hashes               | not compared
2 holds unknown, 2 is down                         | members!             |
2 runs 0.9.0                                       | versions             | 0.9.0, 0.10.0 at
2 states 0.11.0                                    | versions!            | cluster remove 2
2 states 0.11.0, 2 is down                         | members!             |
service down                                       | service_down!        | db is down
router disconnected                                | router_sessions      | router edge is disconnected
router disconnected, 1 warns routers_lost 0        | routers_lost         |
router behind, router reports output_stale         | router_lists router_conditions | Address already in use
router certificate untrusted                       | router_certificates  | routers show edge
router banned                                      |                      |
3 hides routers                                    | router_reports       | controller 3 did not report
";

#[derive(Default)]
struct Reports {
    status: StatusResponse,
    upgrade: UpgradeResponse,
    fleet: Fleet,
}

impl Reports {
    fn healthy() -> Self {
        let mut reports = Self::default();
        reports.status.cluster_id = vec![1; 16];
        reports.status.leader = 1;
        reports.status.answered_by = 1;
        reports.status.failure_tolerance = 1;
        reports.status.voter_sets.push(VoterSet { ids: vec![1, 2, 3] });
        for id in 1..=3 {
            let name = format!("controller-{id}");
            reports.upgrade.builds.push(Build {
                name: name.clone(),
                software_version: "0.10.0".into(),
                ..Build::default()
            });
            reports.status.members.push(MemberStatus {
                id,
                name,
                state: "up".into(),
                ..MemberStatus::default()
            });
        }
        reports
    }

    fn change(&mut self, words: &[&str]) {
        let place = words.first().and_then(|id| id.parse().ok()).unwrap_or(1_usize) - 1;
        let member = &mut self.status.members[place];
        let routers = &mut self.fleet.summary;
        match *words {
            [] => {}
            ["no", "leader"] => self.status.leader = 0,
            ["no", "tolerance"] => self.status.failure_tolerance = 0,
            ["service", state] => self.status.services.push(ServiceStatus {
                name: "db".into(),
                state: state.into(),
                summary: format!("db is {state}"),
                ..ServiceStatus::default()
            }),
            ["router", state] => routers.by_state.push(group(state)),
            ["router", "certificate", standing] => routers.by_certificate.push(group(standing)),
            ["router", "reports", code] => {
                routers.by_condition.push(group(code));
                let mut cause = condition("error", code, "0");
                cause.message = "Address already in use".into();
                self.fleet.examples.push(RouterStatus {
                    id: "edge".into(),
                    conditions: vec![cause],
                    ..RouterStatus::default()
                });
            }
            [_, "is", "drained"] => member.drained = true,
            [_, "is", state] => member.state = state.into(),
            [_, "lags"] => member.lag_entries = 129,
            [_, "errs", code, about] => member.conditions.push(condition("error", code, about)),
            [_, "warns", code, about] => member.conditions.push(condition("warning", code, about)),
            [_, "holds", state] => self.upgrade.builds[place].state = state.into(),
            [_, "states", version] => member.software_version = version.into(),
            [_, "runs", version] => self.upgrade.builds[place].software_version = version.into(),
            [_, "hides", "routers"] => routers.unreachable.push(member.id),
            _ => panic!("unknown words: {words:?}"),
        }
    }
}

fn group(name: &str) -> RouterGroup {
    RouterGroup {
        name: name.into(),
        count: 1,
        examples: vec!["edge".into()],
        controller: 0,
    }
}

fn condition(severity: &str, code: &str, about: &str) -> ReportedEvent {
    ReportedEvent {
        severity: severity.into(),
        code: code.into(),
        subject: format!("controller {about}"),
        ..ReportedEvent::default()
    }
}

fn problems(findings: &[Problem]) -> String {
    let codes = findings.iter().filter_map(|finding| match finding.severity {
        Severity::Info => None,
        Severity::Warning => Some(finding.code.clone()),
        Severity::Error => Some(format!("{}!", finding.code)),
    });
    Vec::from_iter(codes).join(" ")
}

#[test]
fn each_situation_shows_its_problems_once() {
    for row in SITUATIONS.lines().skip(1) {
        let columns = Vec::from_iter(row.split('|').map(str::trim));
        let mut reports = Reports::healthy();
        for change in columns[0].split(',') {
            reports.change(&Vec::from_iter(change.split_whitespace()));
        }
        let findings = list(&reports.status, Some(&reports.upgrade), Some(&reports.fleet));
        assert_eq!(problems(&findings), columns[1], "{row}");
        assert!(format!("{findings:?}").contains(columns[2]), "{row}: {findings:?}");
    }
}

#[test]
fn routers_that_could_not_be_counted_are_not_called_healthy() {
    assert_eq!(
        problems(&list(&Reports::healthy().status, None, None)),
        "router_reports"
    );
}

#[test]
fn routers_cannot_cause_many_questions() {
    let mut fleet = Fleet::default();
    fleet.summary.by_condition = vec![group("any"); 33];
    assert_eq!(routers::questions(&fleet.summary).len(), 8);
}

#[test]
fn a_cluster_of_old_members_is_sent_to_the_manual() {
    let mut status = Reports::healthy().status;
    for member in &mut status.members {
        member.software_version = "0.8.0".into();
    }
    let findings = format!("{:?}", list(&status, None, None));
    assert!(findings.contains("pilothouse help upgrades"), "{findings}");
    assert!(!findings.contains("cluster remove"), "{findings}");
}
