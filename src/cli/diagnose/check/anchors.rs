//! Compares the members' anchors. Nothing here does I/O.
//!
//! An anchor is named by the role whose certificates it verifies and by its hash, as in `controllers:SHA-256`.
//!
//! Terms: anchor in `guide/concepts.md`.

use std::collections::BTreeMap;

use crate::cluster::render_daemon::InspectionResult;
use pilothouse_console::output::text::listed;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;

const HINT: &str =
    "run `pilothouse pki rotate`; unless a CA is being replaced, find out who has changed the ca-*.pem files";

/// Adds a finding about the members' anchors, unless no member has reported any, as without TLS. `own` names the
/// operator's anchors, which are only those of controllers.
pub(super) fn compare(members: &[InspectionResult], own: &[String], findings: &mut Findings) {
    // The members' names are grouped by the anchors that they trust.
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (_, response) in members {
        if let Ok(member) = response
            && !member.trusted.is_empty()
        {
            groups.entry(&member.trusted).or_default().push(&member.name);
        }
    }
    let Some((trusted, _)) = groups.first_key_value() else {
        return;
    };
    let of_controllers = trusted.iter().filter(|name| name.starts_with("controllers:")).count();
    let has_more = !own.is_empty() && of_controllers > own.len() && own.iter().all(|name| trusted.contains(name));
    if groups.len() > 1 {
        let groups: Vec<_> = groups.values().map(|names| listed(names)).collect();
        let finding = format!("the members trust different CAs: {}", groups.join(" | "));
        findings.push(Severity::Error, "anchors", &finding, HINT);
    } else if has_more {
        findings.push(
            Severity::Warning,
            "anchors",
            "the members trust a CA of controllers that you do not",
            HINT,
        );
    } else {
        findings.push(Severity::Info, "anchors", "the members trust the same issuers", "");
    }
}
