//! Converts the reports, primaries and decisions of checks to and from their messages. Malformed parts of a message are
//! left out.
//!
//! A report holds one controller's own results, and goes to the other controllers. A decision is what a controller
//! concludes about a service from the reports. The functions named `from_…` make messages, and the others read them.

use std::collections::BTreeMap;

use super::REASON_CHARS_MAX;
use crate::config::CHECKS_MAX;
use pilothouse_balancer_rules::checks::{CheckResult, Decision, Kinds, Policy, Report, ServiceKind, ServiceResults};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::verdicts::Primary;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::{relay, router, store};
use pilothouse_rpc::convert::verdicts::service_names;

pub fn report(wire: &relay::CheckReport) -> Report {
    Report {
        services: wire.services.iter().take(CHECKS_MAX).filter_map(service).collect(),
        primaries: wire.primaries.as_ref().map(primaries).unwrap_or_default(),
        kinds: wire.primaries.as_ref().map(kinds).unwrap_or_default(),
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
        primaries: Some(from_primaries(&report.primaries, &report.kinds)),
    }
}

fn from_result(address: &Address, result: &CheckResult) -> relay::CheckResult {
    relay::CheckResult {
        address: address.to_string(),
        outcome: <&str>::from(result.outcome).to_owned(),
        reason: result.reason.clone(),
    }
}

pub fn primaries(wire: &store::Primaries) -> BTreeMap<ServiceName, Primary> {
    let converted = wire.primaries.iter().filter_map(|named| {
        let primary = Primary {
            term: named.term,
            address: named.address.parse().ok()?,
        };
        Some((named.service.parse().ok()?, primary))
    });
    converted.collect()
}

/// A service whose primary is named has that kind without saying so.
pub fn kinds(wire: &store::Primaries) -> Kinds {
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

pub fn from_primaries(primaries: &BTreeMap<ServiceName, Primary>, kinds: &Kinds) -> store::Primaries {
    let converted = primaries.iter().map(|(service, primary)| store::Primary {
        service: service.to_string(),
        address: primary.address.to_string(),
        term: primary.term,
    });
    let mut wire = store::Primaries {
        primaries: converted.collect(),
        ..store::Primaries::default()
    };
    for (name, kind) in kinds.iter().filter(|(name, _)| !primaries.contains_key(*name)) {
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

    #[test]
    fn saved_primaries_keep_their_bytes() {
        let golden = b"\x0a\x0b\x0a\x02db\x12\x03h:1\x18\x07";
        let primary = Primary {
            term: 7,
            address: "h:1".parse().unwrap(),
        };
        let named = BTreeMap::from([("db".parse().unwrap(), primary)]);
        let saved = store::Primaries::decode(&golden[..]).unwrap();
        assert_eq!(primaries(&saved), named);
        let mut remembered = Kinds::from([("db".parse().unwrap(), ServiceKind::Primary)]);
        assert_eq!(kinds(&saved), remembered);
        assert_eq!(from_primaries(&named, &remembered).encode_to_vec(), golden);

        let golden = [&golden[..], b"\x12\x01a\x1a\x01b"].concat();
        remembered.insert("a".parse().unwrap(), ServiceKind::Primary);
        remembered.insert("b".parse().unwrap(), ServiceKind::Plain);
        assert_eq!(from_primaries(&named, &remembered).encode_to_vec(), golden);
        assert_eq!(kinds(&store::Primaries::decode(&golden[..]).unwrap()), remembered);
    }
}
