//! The problems of routers. Routers with the same problem share one finding, so the list does not grow with the fleet.
//!
//! The controllers count the routers in groups, each with a name and a few example ids. The caller first gets the
//! summary, then sends the requests from `questions`, and puts both results into a `Fleet`.
//!
//! Terms: condition in `guide/concepts.md`.

use super::controllers::{has_confirmed_leader, is_out};
use super::is_reported;
use crate::fleet::RouterState;
use crate::view::warning_of;
use pilothouse_domain::acceptance::RefusalKind;
use pilothouse_domain::certificates::grace::CertificateStanding;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::text::routers_that;
use pilothouse_ops::events::{Kind, Severity};
use pilothouse_ops::{Findings, Problem};
use pilothouse_proto::admin::{ListRoutersRequest, RouterGroup, RouterStatus, RouterSummary, StatusResponse};

/// Most conditions of routers whose cause is looked up. Each costs a request to every controller.
const CAUSES_MAX: usize = 8;
const REPORTS: &str = "reports";
const SESSIONS: &str = "sessions";

/// What the controllers report about the routers.
#[derive(Debug, Default)]
pub struct Fleet {
    pub summary: RouterSummary,
    /// The routers of [`questions`]. Only a response about one router has the messages of its conditions.
    pub examples: Vec<RouterStatus>,
}

/// Returns the requests that ask for one example router with each of the most common conditions.
pub fn questions(summary: &RouterSummary) -> Vec<ListRoutersRequest> {
    let groups = summary.by_condition.iter().take(CAUSES_MAX);
    groups
        .map(|group| ListRoutersRequest {
            only: example(group).to_owned(),
            ..ListRoutersRequest::default()
        })
        .collect()
}

/// How far the committed list has spread, in one line.
pub fn spread(summary: &RouterSummary) -> String {
    let held = format!(
        "{} of {} connected routers hold list {}",
        summary.current, summary.connected, summary.list
    );
    match summary.unapplied {
        0 => held,
        others => format!("{held} and have applied it; the outputs of {others} have not"),
    }
}

/// The checks of `check --routers`, with their own severities.
pub fn list(fleet: &Fleet) -> Vec<Problem> {
    let mut findings = Findings::default();
    add_reports(&fleet.summary, &mut findings);
    add_lists(&fleet.summary, &mut findings);
    add_conditions(fleet, &mut findings);
    add_certificates(&fleet.summary, &mut findings);
    add_fallbacks(&fleet.summary, &mut findings);
    add_old_protocols(&fleet.summary, &mut findings);
    findings.checks
}

/// The warnings of `check --routers` that come from the conditions of controllers.
pub fn found_by_controllers(status: &StatusResponse) -> Vec<Problem> {
    let mut findings = Findings::default();
    super::controllers::add_conditions(status, &mut findings);
    let about_routers = [Kind::RoutersDependent, Kind::RoutersForeign].map(Kind::as_str);
    findings
        .checks
        .retain(|finding| about_routers.contains(&finding.code.as_str()));
    findings.checks
}

/// Adds the problems of routers as warnings, because a router must never change the exit code of a plain `check`.
pub(super) fn add_as_warnings(fleet: Option<&Fleet>, status: &StatusResponse, findings: &mut Findings) {
    let Some(fleet) = fleet else {
        if has_confirmed_leader(status) {
            let message = "the routers could not be counted, so their problems are unknown";
            findings.warn("router_reports", message, "`pilothouse check --routers` shows why");
        }
        return;
    };
    for finding in list(fleet) {
        // A finding is left out if a finding about the controllers already explains it.
        let is_explained = match finding.code.as_str() {
            REPORTS => !has_confirmed_leader(status) || status.members.iter().any(is_out),
            SESSIONS => is_reported(status, Kind::RoutersLost),
            _ => false,
        };
        if finding.severity != Severity::Info && !is_explained {
            findings.warn(&format!("router_{}", finding.code), finding.message, finding.hint);
        }
    }
}

fn add_reports(summary: &RouterSummary, findings: &mut Findings) {
    let hint = "`pilothouse cluster status` shows the controllers";
    for id in &summary.unreachable {
        findings.warn(
            REPORTS,
            format!("controller {id} did not report its routers, so they may appear as disconnected"),
            hint,
        );
    }
    if let Some(warning) = warning_of(summary) {
        findings.warn(REPORTS, warning, hint);
    }
    findings.otherwise_pass(REPORTS, "all controllers reported their routers");
    if let Some(group) = in_state(summary, RouterState::Disconnected) {
        let message = format!(
            "{} disconnected; a router that still runs keeps forwarding, but learns of no change",
            subject(group, "is", "are")
        );
        let hint = "run `pilothouse status` on the router's host; if that host is gone for good, run \
                    `pilothouse routers forget ID`";
        findings.warn(SESSIONS, message, hint);
    }
    findings.otherwise_pass(SESSIONS, "every router has a session");
    if let Some(group) = &summary.without_record {
        let message = format!(
            "{} a session, but the registration is missing or outdated, so the labels may be too",
            subject(group, "has", "have")
        );
        let hint = "restart the router; a router of your own must call `Register` in every session";
        findings.warn("records", message, hint);
    }
}

fn add_lists(summary: &RouterSummary, findings: &mut Findings) {
    if let Some(group) = in_state(summary, RouterState::Behind) {
        let message = format!(
            "{} not applied the newest list of controllers and servers",
            subject(group, "has", "have")
        );
        findings.fail("lists", message, show(group, " --live"));
    }
    findings.otherwise_pass("lists", spread(summary));
    for group in &summary.by_refusal {
        let message = format!(
            "{} the newest list ({}), so the previous list stays in use",
            subject(group, "refuses", "refuse"),
            group.name
        );
        let hint = if group.name.parse() == Ok(RefusalKind::RecoveryConflict) {
            "this is a second cluster from a restore that was made before; see \"Two clusters run at once\" in `pilothouse \
             help recovery`"
                .to_owned()
        } else {
            format!("`pilothouse events --router {}` shows why", example(group))
        };
        findings.fail("refusals", message, hint);
    }
    findings.otherwise_pass("refusals", "no router refuses the list");
}

fn add_conditions(fleet: &Fleet, findings: &mut Findings) {
    for group in &fleet.summary.by_condition {
        let message = format!("{} {}", subject(group, "reports", "report"), group.name);
        let asked = fleet.examples.iter().filter(|router| router.id == example(group));
        let cause = asked
            .flat_map(|router| &router.conditions)
            .find(|condition| condition.code == group.name);
        match cause {
            None => findings.warn("conditions", message, show(group, "")),
            Some(cause) if group.count == 1 => {
                findings.warn("conditions", format!("{message}: {}", cause.message), &cause.hint)
            }
            Some(cause) => findings.warn(
                "conditions",
                format!("{message}; on {}: {}", example(group), cause.message),
                &cause.hint,
            ),
        }
    }
}

fn add_certificates(summary: &RouterSummary, findings: &mut Findings) {
    for (standing, severity, fault) in [
        (
            CertificateStanding::Untrusted,
            Severity::Error,
            "from a CA that the controllers no longer trust",
        ),
        (
            CertificateStanding::Expired,
            Severity::Warning,
            "that has expired, and can no longer be renewed",
        ),
        (
            CertificateStanding::Expiring,
            Severity::Warning,
            "that soon can no longer be renewed",
        ),
    ] {
        for group in summary
            .by_certificate
            .iter()
            .filter(|group| group.name.parse() == Ok(standing))
        {
            let message = format!("{} a certificate {fault}", subject(group, "has", "have"));
            let hint = format!("`pilothouse routers show {}` says what to do", example(group));
            findings.push(severity, "certificates", &message, &hint);
        }
    }
}

/// Reports the routers that use a fallback instead of their newest list, such as an earlier list or the addresses in
/// their configuration.
fn add_fallbacks(summary: &RouterSummary, findings: &mut Findings) {
    for group in summary
        .by_source
        .iter()
        .filter(|group| !["newest", "unknown"].contains(&group.name.as_str()))
    {
        let message = format!(
            "{} a fallback ({}) instead of the newest list",
            subject(group, "uses", "use"),
            group.name
        );
        findings.warn("fallbacks", message, show(group, " --live"));
    }
    findings.otherwise_pass("fallbacks", "no router runs on a fallback");
}

fn add_old_protocols(summary: &RouterSummary, findings: &mut Findings) {
    let newest = ProtocolRange::SUPPORTED.max().get().to_string();
    for group in summary.by_protocol.iter().filter(|group| group.name != newest) {
        let message = format!(
            "{} the old protocol {}, and cannot verify lists",
            subject(group, "speaks", "speak"),
            group.name
        );
        findings.warn("protocols", message, "upgrade the router's software");
    }
    findings.otherwise_pass("protocols", "no router uses an old protocol");
}

fn in_state(summary: &RouterSummary, state: RouterState) -> Option<&RouterGroup> {
    summary.by_state.iter().find(|group| group.name == state.as_str())
}

/// The beginning of a sentence about the routers of a group, ending with the verb in the right number.
fn subject(group: &RouterGroup, singular: &str, plural: &str) -> String {
    routers_that(group.count, &group.examples.join(", "), singular, plural)
}

fn example(group: &RouterGroup) -> &str {
    group.examples.first().map_or("ID", String::as_str)
}

fn show(group: &RouterGroup, flags: &str) -> String {
    format!("`pilothouse routers show {}{flags}` shows why", example(group))
}
