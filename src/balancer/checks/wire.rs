//! Converts the reports, primaries and decisions of checks to and from their messages. Malformed parts of a message are
//! left out.
//!
//! A report holds one controller's own results, and goes to the other controllers. A decision is what a controller
//! concludes about a service from the reports. The functions named `from_…` make messages, and the others read them.

use std::collections::BTreeMap;

use super::REASON_CHARS_MAX;
use crate::config::CHECKS_MAX;
use pilothouse_balancer_rules::checks::{
    BALLOTS_MAX, Ballot, Ballots, CheckResult, Decision, FirstTerms, Kinds, Policy, Report, ServiceKind,
    ServiceResults, first_term_after,
};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::verdicts::Primary;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::{relay, router, store};
use pilothouse_rpc::convert::verdicts::service_names;

pub fn report(wire: &relay::CheckReport) -> Report {
    Report {
        services: wire.services.iter().take(CHECKS_MAX).filter_map(service).collect(),
        ballots: wire.ballots.as_ref().map(ballots),
        ..wire.primaries.as_ref().map(remembered).unwrap_or_default()
    }
}

/// The part of a report that a controller saves.
fn remembered(wire: &store::Primaries) -> Report {
    Report {
        primaries: primaries(wire),
        kinds: kinds(wire),
        first_terms: first_terms(wire),
        ..Report::default()
    }
}

/// Reads what a controller has saved. An older release does not note that it has ended a primary, so each of its plain
/// services may have had one.
pub fn saved(wire: &store::Primaries) -> Report {
    let mut saved = remembered(wire);
    if wire.first_terms.is_none() {
        let plain = service_names(&wire.plain).into_iter();
        saved.first_terms = plain.map(|name| (name, first_term_after(0))).collect();
    }
    saved
}

fn first_terms(wire: &store::Primaries) -> FirstTerms {
    let terms = wire.first_terms.iter().flat_map(|first| &first.terms);
    terms
        .filter_map(|(name, term)| Some((name.parse().ok()?, *term)))
        .collect()
}

/// The primaries in a router's hello.
pub fn ballot(used: &[router::UsedPrimary]) -> Ballot {
    let held = used.iter().take(CHECKS_MAX);
    held.filter_map(|used| primary(&used.service, &used.address, used.term))
        .collect()
}

fn ballots(wire: &relay::Ballots) -> Ballots {
    let cast = wire.cast.iter().take(BALLOTS_MAX);
    Ballots {
        cast: cast
            .filter_map(|(router, held)| Some((router.parse().ok()?, primaries(held))))
            .collect(),
        blank: wire
            .blank
            .iter()
            .take(BALLOTS_MAX)
            .flat_map(|router| router.parse())
            .collect(),
    }
}

fn from_ballots(ballots: &Ballots) -> relay::Ballots {
    let cast = ballots.cast.iter();
    relay::Ballots {
        cast: cast
            .map(|(router, held)| (router.to_string(), from_primaries(held)))
            .collect(),
        blank: ballots.blank.iter().map(ToString::to_string).collect(),
    }
}

fn service(wire: &relay::ServiceResults) -> Option<(ServiceName, ServiceResults)> {
    let policy = Policy {
        primary: wire.primary,
        resets: wire.resets,
        interval_ms: wire.interval_ms,
        timeout_ms: wire.timeout_ms,
    };
    let results = wire.results.iter().filter_map(result).collect();
    Some((wire.name.parse().ok()?, ServiceResults { policy, results }))
}

fn result(wire: &relay::CheckResult) -> Option<(Address, CheckResult)> {
    let result = CheckResult::new(wire.outcome.parse().ok()?, excerpt(&wire.reason, REASON_CHARS_MAX));
    Some((wire.address.parse().ok()?, result))
}

/// `sequence` rises with each change of the sender's report.
pub fn from_report(report: &Report, sequence: u64) -> relay::CheckReport {
    let services = report
        .services
        .iter()
        .map(|(name, ServiceResults { policy, results })| relay::ServiceResults {
            name: name.to_string(),
            primary: policy.primary,
            resets: policy.resets,
            interval_ms: policy.interval_ms,
            timeout_ms: policy.timeout_ms,
            results: results
                .iter()
                .map(|(address, result)| from_result(address, result))
                .collect(),
        });
    relay::CheckReport {
        header: None,
        sequence,
        services: services.collect(),
        primaries: Some(from_remembered(report)),
        ballots: report.ballots.as_ref().map(from_ballots),
    }
}

fn from_result(address: &Address, result: &CheckResult) -> relay::CheckResult {
    relay::CheckResult {
        address: address.to_string(),
        outcome: <&str>::from(result.outcome).to_owned(),
        reason: result.reason.clone(),
    }
}

fn primaries(wire: &store::Primaries) -> BTreeMap<ServiceName, Primary> {
    let all = wire.primaries.iter();
    all.filter_map(|named| primary(&named.service, &named.address, named.term))
        .collect()
}

fn primary(service: &str, address: &str, term: u64) -> Option<(ServiceName, Primary)> {
    let address = address.parse().ok()?;
    Some((service.parse().ok()?, Primary { term, address }))
}

/// A service whose primary is named has that kind without saying so.
fn kinds(wire: &store::Primaries) -> Kinds {
    let mut kinds = Kinds::new();
    kinds.extend(
        service_names(&wire.plain)
            .into_iter()
            .map(|name| (name, ServiceKind::Plain)),
    );
    let with_primary = service_names(&wire.with_primary)
        .into_iter()
        .chain(primaries(wire).into_keys());
    kinds.extend(with_primary.map(|name| (name, ServiceKind::Primary)));
    kinds
}

fn from_primaries(primaries: &BTreeMap<ServiceName, Primary>) -> store::Primaries {
    let converted = primaries.iter().map(|(service, primary)| store::Primary {
        service: service.to_string(),
        address: primary.address.to_string(),
        term: primary.term,
    });
    store::Primaries {
        primaries: converted.collect(),
        ..store::Primaries::default()
    }
}

/// The part of a report that a controller saves.
pub fn from_remembered(report: &Report) -> store::Primaries {
    let mut wire = from_primaries(&report.primaries);
    let terms = report.first_terms.iter().map(|(name, term)| (name.to_string(), *term));
    wire.first_terms = Some(store::FirstTerms { terms: terms.collect() });
    for (name, kind) in report
        .kinds
        .iter()
        .filter(|(name, _)| !report.primaries.contains_key(*name))
    {
        match kind {
            ServiceKind::Plain => wire.plain.push(name.to_string()),
            ServiceKind::Primary => wire.with_primary.push(name.to_string()),
        }
    }
    wire
}

/// The verdicts for operators. Unlike those for routers, they have reasons, and name each address that passes instead
/// of only the primary. `now_ms` is on the clock of the `Checker`, like the times in the decision.
pub fn from_decision(name: &ServiceName, decision: &Decision, now_ms: u64) -> router::ServiceVerdicts {
    let verdicts = decision.addresses.iter().map(|(address, judged)| router::Verdict {
        address: address.to_string(),
        passing: judged.checked == MajorityResult::Passes,
        age_ms: now_ms.saturating_sub(judged.since_ms),
        reason: judged.reason.clone(),
        standby: judged.checked == MajorityResult::BadStatus,
        ..router::Verdict::default()
    });
    router::ServiceVerdicts {
        name: name.to_string(),
        primary: decision.policy.primary,
        verdicts: verdicts.collect(),
        primary_address: decision
            .primary()
            .map(|primary| primary.address.to_string())
            .unwrap_or_default(),
        primary_term: decision.primary().map_or(0, |primary| primary.term),
        ..router::ServiceVerdicts::default()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn name(text: &str) -> ServiceName {
        text.parse().unwrap()
    }

    fn read(bytes: &[u8]) -> Report {
        saved(&store::Primaries::decode(bytes).unwrap())
    }

    #[test]
    fn saved_primaries_keep_their_bytes() {
        let of_0_12 = b"\x0a\x0b\x0a\x02db\x12\x03h:1\x18\x07";
        let primary = Primary {
            term: 7,
            address: "h:1".parse().unwrap(),
        };
        let mut expected = Report::default();
        expected.primaries.insert(name("db"), primary);
        expected.kinds.insert(name("db"), ServiceKind::Primary);
        assert_eq!(read(of_0_12), expected);

        let of_0_13 = [&of_0_12[..], b"\x12\x01a\x1a\x01b"].concat();
        expected.kinds.insert(name("a"), ServiceKind::Primary);
        expected.kinds.insert(name("b"), ServiceKind::Plain);
        let never_ended = [&of_0_13[..], b"\x22\x00"].concat();
        assert_eq!(read(&never_ended), expected);
        assert_eq!(from_remembered(&expected).encode_to_vec(), never_ended);

        expected.first_terms.insert(name("b"), 1_000);
        assert_eq!(read(&of_0_13), expected, "that release may have ended a primary");
        let ended = [&of_0_13[..], b"\x22\x08\x0a\x06\x0a\x01b\x10\xe8\x07"].concat();
        assert_eq!(read(&ended), expected);
        assert_eq!(from_remembered(&expected).encode_to_vec(), ended);
    }

    #[test]
    fn a_report_says_whether_its_poll_is_over() {
        let held = read(b"\x0a\x0b\x0a\x02db\x12\x03h:1\x18\x07").primaries;
        let filled = Ballots {
            cast: [("one".parse().unwrap(), held)].into(),
            blank: ["two".parse().unwrap()].into(),
        };
        for ballots in [None, Some(Ballots::default()), Some(filled)] {
            let sent = Report {
                ballots,
                ..Report::default()
            };
            let bytes = from_report(&sent, 1).encode_to_vec();
            assert_eq!(report(&relay::CheckReport::decode(&*bytes).unwrap()), sent);
        }
    }
}
