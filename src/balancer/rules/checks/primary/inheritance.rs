//! Lets a restored or recovered cluster keep the primary that its routers use. Its own data may be from before a
//! switchover, and the routers are then the only ones that know which server has the latest writes.
//!
//! Such a cluster's first choice is provisional, and moves no router. It stays so until routers have reported. Their
//! word counts only for a short time, because a stolen router must not steer the clients of the others.

use crate::checks::votes::{PrimaryPreference, Votes};
use crate::verdicts::Primary;
use crate::waiting::AWAY_AFTER_MS;
use pilothouse_domain::services::Address;

/// How long after the first router's report the others count. Each running router has returned by then.
const REPORTS_COUNT_MS: u64 = AWAY_AFTER_MS;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::checks) enum Inheritance {
    /// No router has reported a primary that the controllers have checked.
    #[default]
    Awaited,
    Open {
        until_ms: u64,
    },
    Over,
}

impl Inheritance {
    /// `term` is that of the controller's own choice, and 0 without one.
    pub(in crate::checks) fn next(
        self,
        is_restored: bool,
        term: u64,
        servers: &[(&Address, Votes<'_>)],
        now_ms: u64,
    ) -> Self {
        let has_report = servers
            .iter()
            .any(|(_, votes)| votes.router_term.is_some() && votes.has_result());
        match self {
            Self::Awaited if !is_restored || term > 0 => Self::Over,
            Self::Awaited if has_report => Self::Open {
                until_ms: now_ms + REPORTS_COUNT_MS,
            },
            Self::Open { until_ms } if now_ms >= until_ms => Self::Over,
            _ => self,
        }
    }

    pub(in crate::checks) const fn is_open(self) -> bool {
        matches!(self, Self::Open { .. })
    }

    /// The latest passing primary that routers use, if it is later than the controller's own choice with this `term`.
    pub(in crate::checks) fn primary(self, term: u64, servers: &[(&Address, Votes<'_>)]) -> Option<Primary> {
        let passing = servers.iter().filter(|(_, votes)| votes.is_passing());
        let (address, votes) = passing.max_by_key(|(_, votes)| votes.router_term)?;
        let router_term = votes.router_term.filter(|theirs| self.is_open() && *theirs > term)?;
        Some(Primary {
            // The drain may be older than the routers' choice. A provisional primary does not give way to it.
            term: if votes.rank == PrimaryPreference::Drained {
                0
            } else {
                router_term
            },
            address: (*address).clone(),
        })
    }
}
