//! Decides the verdicts of health checks. A majority of the controllers decides, so one controller with a bad view
//! changes nothing for clients (promise P15).
//!
//! ```text
//! attempts ── history ──> Report ──(to all controllers)──> CheckAggregator ──> Decision ──(sessions)──> routers
//!                                                                  ├─ votes: the status of each address
//!                                                                  └─ primary: which server gets all clients
//! ```
//!
//! A *report* has one controller's results for all servers. A *bad status* is a failure in which the check gets a
//! response, such as HTTP status 503, as opposed to no response.
//!
//! Each controller applies the same rules to the same reports, so they need no leader and no log entry. All times are
//! milliseconds on the caller's clock.
//!
//! Terms: verdict in `guide/concepts.md`; attempt in `balancer/rules/checks/history.rs`.

mod aggregator;
mod decision;
#[cfg(test)]
mod fallback_tests;
mod history;
#[cfg(test)]
mod incident_tests;
mod kinds;
#[cfg(test)]
mod memory_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod poll_tests;
mod primary;
mod router_poll;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
pub(super) mod tests;
mod votes;

use std::collections::BTreeMap;

pub use self::aggregator::{CheckAggregator, REPORT_LASTS_MS, Scope};
pub use self::decision::{Decision, ServerResult};
pub use self::history::{AttemptHistory, TIMEOUTS_UNTIL_DEAD};
pub use self::kinds::{FirstTerms, Kinds, ServiceKind, first_term_after};
pub use self::primary::RETURN_AFTER_MS;
pub use self::primary::forecast::{Contender, PrimaryMove, forecast};
pub use self::router_poll::{BALLOTS_MAX, Ballot, Ballots};
pub use self::votes::PrimaryPreference;
use super::verdicts::Primary;
use pilothouse_domain::services::{Address, ServiceName};

/// What one controller has found at an address. The names are on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum CheckOutcome {
    Passed,
    /// A bad status or exit code, from a server that accepts connections.
    Rejected,
    /// A bad status, and the address accepts no connections.
    Stopped,
    /// A bad status at `liveness_url` too.
    NotLive,
    /// A refused connection, a failed handshake or a late response. The fault may be the controller's.
    Unreachable,
    /// No response at all for [`TIMEOUTS_UNTIL_DEAD`] timeouts.
    Dead,
    /// The controller lacks a file or a program, so it has no vote.
    CannotRun,
}

impl CheckOutcome {
    const fn is_pass(self) -> bool {
        matches!(self, Self::Passed)
    }

    const fn is_bad_status(self) -> bool {
        matches!(self, Self::Rejected | Self::Stopped | Self::NotLive)
    }

    const fn is_failure(self) -> bool {
        !matches!(self, Self::Passed | Self::CannotRun)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    pub outcome: CheckOutcome,
    /// The reason of a failure, for operators. It has no secrets, and is empty if the check passed.
    pub reason: String,
}

impl CheckResult {
    pub fn new(outcome: CheckOutcome, reason: impl Into<String>) -> Self {
        Self {
            outcome,
            reason: reason.into(),
        }
    }
}

/// The settings of a check that decisions depend on. If the controllers' settings differ, the most common ones count. A
/// tie goes to the greatest value, which is why `primary` is the first field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Policy {
    /// Whether only one server of the service may get clients.
    pub primary: bool,
    /// Whether any failure resets the open connections.
    pub resets: bool,
    pub interval_ms: u32,
    pub timeout_ms: u32,
}

/// For how many check intervals a primary must fail, while another server passes, before that server succeeds it. A
/// former primary waits as long for its return, unless all controllers get a bad status from its successor.
const PATIENCE_INTERVALS: u64 = 3;

impl Policy {
    fn patience_ms(self) -> u64 {
        PATIENCE_INTERVALS * u64::from(self.interval_ms)
    }

    /// How long after the first result another server's result is overdue: two attempts that both time out.
    fn results_due_ms(self) -> u64 {
        2 * (u64::from(self.interval_ms) + u64::from(self.timeout_ms))
    }

    /// How much later than a bad status a vanished host can be noticed. Two checks must time out, and the reports of
    /// the controllers that have vanished with it must expire.
    fn silence_delay_ms(self) -> u64 {
        REPORT_LASTS_MS.max(2 * u64::from(self.timeout_ms))
    }
}

/// One controller's check of a service. An address has no result until two attempts in a row agree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceResults {
    pub policy: Policy,
    pub results: BTreeMap<Address, CheckResult>,
}

/// What a controller sends to the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The services for which the sender has a check.
    pub services: BTreeMap<ServiceName, ServiceResults>,
    /// The primary that the sender has named, for each service that has one.
    pub primaries: BTreeMap<ServiceName, Primary>,
    pub kinds: Kinds,
    pub first_terms: FirstTerms,
    /// `None` once the sender's poll of the routers is over.
    pub ballots: Option<Ballots>,
}
