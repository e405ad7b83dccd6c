//! Answers whether anything needs repair, from what the controllers report. Nothing here does I/O.
//!
//! `check` and the dashboard both show the result of [`list`]. The command calls it itself, so the reports may come from
//! the previous release. A message says what is wrong and whom that affects, and its hint says what to do.
//!
//! A *check* is one question with a stable code, such as `quorum`. Conditions become findings too.
//!
//! Terms: condition in `guide/concepts.md`.

mod builds;
mod controllers;
pub mod majority;
pub mod routers;
pub mod services;
#[cfg(test)]
mod tests;

pub use self::controllers::label;
use self::routers::Fleet;
use pilothouse_ops::events::{Kind, Severity};
use pilothouse_ops::{Findings, Problem};
use pilothouse_proto::admin::{StatusResponse, UpgradeResponse};
use pilothouse_proto::router::ReportedEvent;

/// The code of the comparison of the members' data.
pub const HASHES: &str = "hashes";

/// Judges a cluster with its services and its routers. `upgrade` has the members' versions and the comparison of their
/// data; without it, those checks are left out. `fleet` is `None` if the routers could not be counted.
pub fn list(status: &StatusResponse, upgrade: Option<&UpgradeResponse>, fleet: Option<&Fleet>) -> Vec<Problem> {
    let mut findings = Findings::default();
    services::add(status, &mut findings);
    controllers::add(status, &mut findings);
    builds::add_old_members(status, &mut findings);
    if let Some(upgrade) = upgrade {
        builds::add(upgrade, status, &mut findings);
    }
    controllers::add_conditions(status, &mut findings);
    routers::add_as_warnings(fleet, status, &mut findings);
    findings.checks
}

/// The conditions that the members report.
fn conditions(status: &StatusResponse) -> impl Iterator<Item = &ReportedEvent> {
    status.members.iter().flat_map(|member| &member.conditions)
}

fn is_reported(status: &StatusResponse, kind: Kind) -> bool {
    conditions(status).any(|condition| condition.code == kind.as_str())
}

/// A severity that only a newer build knows counts as a warning.
fn severity_of(condition: &ReportedEvent) -> Severity {
    Severity::from_name(&condition.severity).unwrap_or(Severity::Warning)
}
