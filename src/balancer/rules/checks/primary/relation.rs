//! Learns whether a server is a standby of the primary, or its equal. Both go from a bad status to passing, but that
//! means a promotion for a standby, and only the end of a fault for an equal.
//!
//! A standby has a bad status while the primary passes. An *equal* passes beside the primary, as a node of Galera does.
//! `primary` follows a promotion at once, but waits before it moves clients to an equal.
//!
//! Terms: standby in `guide/concepts.md`; bad status in `balancer/rules/checks/mod.rs`.

use crate::checks::votes::Votes;
use crate::checks::{CheckOutcome, Policy};

/// For how many check intervals a relation must show. The checks of two servers see one event at slightly different
/// times.
const EVIDENCE_INTERVALS: u64 = 3;

/// What a server did while the primary passed its check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Relation {
    /// The server had a bad status.
    Standby,
    /// The server passed too.
    Equal,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RelationEvidence {
    /// The last relation that has shown for long enough.
    pub(super) established: Relation,
    /// The relation that the latest votes show, however briefly.
    current: Relation,
    current_since_ms: u64,
}

impl Relation {
    fn between(server: &Votes<'_>, primary: &Votes<'_>) -> Self {
        if !primary.most(CheckOutcome::is_pass) {
            Self::Unknown
        } else if server.most(CheckOutcome::is_pass) {
            Self::Equal
        } else if server.most(CheckOutcome::is_bad_status) {
            Self::Standby
        } else {
            Self::Unknown
        }
    }
}

impl RelationEvidence {
    /// Takes in the current check results of a server and of the primary. An established relation outlasts times in
    /// which the results show none, such as an outage of the primary.
    pub(super) fn observe(&mut self, server: &Votes<'_>, primary: &Votes<'_>, policy: Policy, now_ms: u64) {
        let relation = Relation::between(server, primary);
        if relation != self.current {
            self.current = relation;
            self.current_since_ms = now_ms;
        }
        let mut needed_ms = EVIDENCE_INTERVALS * u64::from(policy.interval_ms);
        if self.established == Relation::Standby {
            // The standby may have been promoted in place of a dead primary that still seems to pass.
            needed_ms += policy.silence_delay_ms();
        }
        if relation != Relation::Unknown && now_ms >= self.current_since_ms + needed_ms {
            self.established = relation;
        }
    }
}
