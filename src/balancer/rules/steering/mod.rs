//! Decides in which order a forwarder tries the servers. In a plain service, verdicts only order the addresses of the
//! list. A service with a primary uses at most one address (promise P14).
//!
//! `Health` is what this router's own connections show.
//!
//! Terms: mute, verdict in `guide/concepts.md`; down in `balancer/rules/forwarding.rs`.

mod failure;
mod reasons;

use std::time::Duration;

pub use self::failure::{ResetReason, ServerFailure};
use super::forwarding::{Health, in_turn};
use super::verdicts::Verdict;
use pilothouse_domain::controller_list::Backend;
use pilothouse_domain::ids::Zone;
use pilothouse_domain::services::Address;

/// How long after the failure of a primary new clients wait for its successor. A planned switchover takes less.
pub const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// A listed address, with all that a router knows about it.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    pub backend: &'a Backend,
    pub health: Health,
    /// `None` if the service has no check, or the router has no verdict on this server.
    pub verdict: Option<Verdict>,
    /// Orders servers that are otherwise alike. Those with the same number take turns. It is 0 with round robin. A
    /// sticky forwarder gives each server its own number, so that all clients go to the same server.
    pub affinity: u64,
}

impl Candidate<'_> {
    fn fails(&self) -> bool {
        self.verdict == Some(Verdict::Failing)
    }

    /// Orders the kinds of address that get separate rounds of attempts. A greater kind is worse.
    fn kind(&self) -> (bool, bool) {
        (self.fails(), self.backend.drained)
    }

    fn preference(&self, zone: Option<&Zone>) -> Preference {
        Preference {
            fails: self.fails(),
            is_down: self.health == Health::Down,
            is_on_drained_host: self.backend.drained,
            lacks_verdict: self.verdict.is_none(),
            is_mute: self.health == Health::Mute,
            is_in_other_zone: zone.is_some() && self.backend.zone.as_ref() != zone,
            affinity: self.affinity,
        }
    }
}

/// What speaks against a server, the gravest first. The order of the fields is the rule: the least value is tried first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    fails: bool,
    is_down: bool,
    /// A mute server may only be slow, but a drained host may be stopped at any time.
    is_on_drained_host: bool,
    /// A server that was just added has no verdict yet. Without a check, no server has one.
    lacks_verdict: bool,
    is_mute: bool,
    is_in_other_zone: bool,
    affinity: u64,
}

/// Which addresses of a service get connections. `following` decides it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mode {
    /// All addresses get connections.
    #[default]
    Balanced,
    /// Only the primary gets connections. While the router knows no primary, no address does.
    Primary(Option<Address>),
}

impl Mode {
    fn primary_index(&self, candidates: &[Candidate<'_>]) -> Option<usize> {
        let Self::Primary(Some(primary)) = self else {
            return None;
        };
        candidates
            .iter()
            .position(|candidate| candidate.backend.address == *primary)
    }

    /// Returns the candidates that a new connection tries, in order. Each is a pair of its index and its round. `zone`
    /// is the router's zone, and `turn` selects which of the equally good servers comes first.
    ///
    /// The attempts of one round overlap. A worse kind of address gets a round of its own, because a better address may
    /// only be far away. But no address waits for a predecessor that is down, because that attempt may hang.
    pub fn order(&self, candidates: &[Candidate<'_>], zone: Option<&Zone>, turn: usize) -> Vec<(usize, usize)> {
        if *self != Self::Balanced {
            return Vec::from_iter(self.primary_index(candidates).map(|index| (index, 0)));
        }
        let keyed = candidates
            .iter()
            .enumerate()
            .map(|(index, candidate)| ((index, 0), candidate.preference(zone)));
        let mut order = in_turn(keyed, turn);
        for place in 1..order.len() {
            let (previous_index, previous_round) = order[place - 1];
            let previous = &candidates[previous_index];
            let (index, round) = &mut order[place];
            let waits = candidates[*index].kind() > previous.kind() && previous.health != Health::Down;
            *round = previous_round + usize::from(waits);
        }
        order
    }

    /// Whether the primary has failed or is unknown, and no other server has taken over yet.
    pub fn awaits_successor(&self, candidates: &[Candidate<'_>]) -> bool {
        *self != Self::Balanced
            && self
                .primary_index(candidates)
                .is_none_or(|index| candidates[index].fails())
    }
}

#[cfg(test)]
mod tests;
