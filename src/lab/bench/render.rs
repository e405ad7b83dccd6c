//! Output of `bench …`: a report, and what it means in words. The JSON field names are stable.

use std::collections::BTreeMap;

use serde::Serialize;

use pilothouse_console::output::console::Style;
use pilothouse_console::output::table::facts;
use pilothouse_console::output::text::listed;
use pilothouse_domain::timing::{Profile, Timing};

/// Timeouts of a cluster with the default profile.
const TIMING: Timing = Profile::Local.timing();
/// Longest median latency of writes that still leaves enough time for an election, which takes several disk syncs in a
/// row.
const TYPICAL_WRITE_MS_MAX: u64 = TIMING.election_min_ms / 5;
/// Longest usual time to replace a leader: its lease, then an election.
const REPLACED_WITHIN_MS: u64 = 2 * TIMING.election_max_ms;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    Register,
    Read,
    Failover,
    Storm,
    Fanout,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct BenchReport {
    pub operation: Operation,
    pub clients: u32,
    pub seconds: f64,
    /// Number of successful operations: writes, reads, sessions that got a list, or deliveries of a changed list.
    pub operations: u64,
    /// Number of failures by reason.
    pub failures: BTreeMap<String, u64>,
    pub ops_per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// Longest time without a successful write; only of `bench failover`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longest_gap_ms: Option<f64>,
    /// What the numbers mean for an operator, in one sentence.
    pub verdict: String,
}

pub(crate) fn table(report: &BenchReport, style: Style) -> String {
    let BenchReport {
        clients,
        seconds,
        operations,
        ops_per_second,
        p50_ms,
        p99_ms,
        max_ms,
        ..
    } = report;
    let failures: Vec<_> = report
        .failures
        .iter()
        .map(|(reason, count)| format!("{reason} ({count})"))
        .collect();
    facts(
        style,
        &[
            ("clients", clients.to_string()),
            (
                "operations",
                format!("{operations} in {seconds} s, {ops_per_second} per second"),
            ),
            (
                "latency",
                format!("median {p50_ms} ms, 99 % within {p99_ms} ms, longest {max_ms} ms"),
            ),
            ("failures", listed(&failures)),
            ("verdict", report.verdict.clone()),
        ],
    )
}

/// What the numbers mean for an operator.
pub(crate) fn verdict(report: &BenchReport) -> String {
    let BenchReport {
        clients,
        operations,
        p50_ms,
        p99_ms,
        max_ms,
        ..
    } = report;
    let failures: u64 = report.failures.values().sum();
    let gap_ms = report.longest_gap_ms.unwrap_or_default();
    let election_ms = TIMING.election_min_ms;
    let slow = *p50_ms > TYPICAL_WRITE_MS_MAX as f64 || *p99_ms > election_ms as f64;
    match report.operation {
        Operation::Register | Operation::Read | Operation::Failover | Operation::Storm if *operations == 0 => {
            "nothing succeeded".to_owned()
        }
        Operation::Register if slow && *clients > 1 => format!(
            "writes take {p50_ms} ms, and the slowest 1 % {p99_ms} ms: repeat this with --clients 1 to see whether the \
             load or a disk is the cause"
        ),
        Operation::Register if slow => format!(
            "writes take {p50_ms} ms, and the slowest 1 % {p99_ms} ms: too slow for elections within {election_ms} ms; \
             `pilothouse events` names slow disks and links"
        ),
        Operation::Register => format!("writes are fast enough for elections within {election_ms} ms"),
        Operation::Read if failures > 0 => format!("{failures} reads failed: see the failures"),
        Operation::Read => format!("every read returned a list, 99 % of them within {p99_ms} ms"),
        Operation::Failover if gap_ms < election_ms as f64 => {
            format!("writes never paused for more than {gap_ms} ms: no leader was lost")
        }
        Operation::Failover if gap_ms <= REPLACED_WITHIN_MS as f64 => {
            format!("writes paused for {gap_ms} ms, as is usual when a leader is lost")
        }
        Operation::Failover => format!(
            "writes paused for {gap_ms} ms, but a lost leader is usually replaced within {REPLACED_WITHIN_MS} ms; see \
             `pilothouse events`"
        ),
        Operation::Storm if *operations < 2 * u64::from(*clients) => {
            format!(
                "only {operations} of {} sessions got their list in time",
                2 * u64::from(*clients)
            )
        }
        Operation::Storm => format!("all {clients} routers had their list within {max_ms} ms, both times"),
        Operation::Fanout if failures > 0 => format!("{failures} sessions were lost or refused: see the failures"),
        Operation::Fanout if *operations == 0 => "no session was lost, and the list did not change".to_owned(),
        Operation::Fanout => {
            format!("no session was lost; the last one got a changed list {max_ms} ms after the first")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(operation: Operation, clients: u32, operations: u64, ms: f64) -> BenchReport {
        BenchReport {
            operation,
            clients,
            seconds: 10.0,
            operations,
            failures: BTreeMap::new(),
            ops_per_second: 0.5,
            p50_ms: ms,
            p99_ms: ms * 10.0,
            max_ms: ms * 20.0,
            longest_gap_ms: (operation == Operation::Failover).then_some(ms),
            verdict: String::new(),
        }
    }

    #[test]
    fn verdict_states_what_the_numbers_mean() {
        use Operation::{Failover, Fanout, Read, Register, Storm};
        for (operation, clients, operations, ms, expected) in [
            (Register, 4, 0, 0.0, "nothing succeeded"),
            (Register, 4, 9, 4.0, "fast enough for elections within 400 ms"),
            (
                Register,
                4,
                9,
                60.0,
                "the slowest 1 % 600 ms: repeat this with --clients 1",
            ),
            (Register, 1, 9, 60.0, "too slow for elections within 400 ms"),
            (Read, 4, 9, 0.5, "99 % of them within 5 ms"),
            (Failover, 4, 9, 30.0, "no leader was lost"),
            (Failover, 4, 9, 900.0, "paused for 900 ms, as is usual"),
            (Failover, 4, 9, 5_000.0, "usually replaced within 1000 ms"),
            (Storm, 4, 7, 3.0, "only 7 of 8 sessions"),
            (Storm, 4, 8, 3.0, "all 4 routers had their list within 60 ms"),
            (Fanout, 4, 0, 0.0, "the list did not change"),
            (Fanout, 4, 8, 3.0, "60 ms after the first"),
        ] {
            let verdict = verdict(&report(operation, clients, operations, ms));
            assert!(verdict.contains(expected), "{expected}: {verdict}");
        }
        let failures = [("draining".to_owned(), 2)].into();
        let lost = BenchReport {
            failures,
            ..report(Fanout, 4, 8, 3.0)
        };
        assert!(verdict(&lost).contains("2 sessions were lost"));
    }

    #[test]
    fn table_groups_failures_by_reason() {
        let failures = [("no_leader".to_owned(), 3), ("too_fast".to_owned(), 1)].into();
        let shown = table(
            &BenchReport {
                failures,
                ..report(Operation::Register, 4, 5, 1.5)
            },
            Style::PLAIN,
        );
        assert!(shown.contains("failures    no_leader (3), too_fast (1)\n"), "{shown}");
        assert!(shown.contains("operations  5 in 10 s, 0.5 per second\n"), "{shown}");
    }
}
