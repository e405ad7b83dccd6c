//! Whether a service works, by the verdicts and the routers' reports, and whether it can do without an address.

use super::verdicts::Verdict;

/// An address is unreachable if it is down for at least one in this many of the routers that have tried it. In a large
/// fleet, some router always has a bad link.
const UNREACHABLE_ONE_IN: u64 = 10;

/// What the cluster knows about an address. The numbers count routers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Evidence {
    pub verdict: Option<Verdict>,
    /// Its check got no response, or its port accepts no connections, so it is no replica that could take over.
    pub silent: bool,
    /// It is the primary of another service, so a port for replicas rightly refuses it.
    pub is_primary_elsewhere: bool,
    pub drained: bool,
    pub up: u64,
    pub down: u64,
    /// Routers that connect to it, but to no other member in service.
    pub dependent: u64,
    pub connections: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum AddressState {
    Working,
    Failing,
    /// Routers cannot connect to it.
    Unreachable,
    /// It fails, as it should, because of its role.
    Standby,
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum ServiceState {
    Working,
    /// An address in service has a fault.
    Degraded,
    /// No address works for any router.
    Down,
    Unknown,
}

impl AddressState {
    #[must_use]
    pub const fn is_faulty(self) -> bool {
        matches!(self, Self::Failing | Self::Unreachable)
    }
}

impl Evidence {
    fn passes(&self) -> bool {
        self.verdict == Some(Verdict::Passing)
    }
}

/// The state of a service, and that of each of its addresses.
#[must_use]
pub fn states(addresses: &[Evidence], primary: bool) -> (ServiceState, Vec<AddressState>) {
    let any_passes = addresses.iter().any(Evidence::passes);
    let state = |one: &Evidence| match one.verdict {
        Some(Verdict::Failing) if any_passes && !one.silent && (primary || one.is_primary_elsewhere) => {
            AddressState::Standby
        }
        Some(Verdict::Failing) => AddressState::Failing,
        _ if one.down > 0 && one.down * UNREACHABLE_ONE_IN >= one.up + one.down => AddressState::Unreachable,
        _ if one.passes() || one.up > 0 => AddressState::Working,
        _ => AddressState::Unknown,
    };
    let states: Vec<_> = addresses.iter().map(state).collect();
    let is_lost = |one: &Evidence| one.verdict == Some(Verdict::Failing) || one.down > 0 && one.up == 0;
    let service = if addresses.iter().all(is_lost) {
        ServiceState::Down
    } else if addresses
        .iter()
        .zip(&states)
        .any(|(one, state)| state.is_faulty() && !one.drained)
    {
        ServiceState::Degraded
    } else if states.contains(&AddressState::Working) {
        ServiceState::Working
    } else {
        ServiceState::Unknown
    };
    (service, states)
}

/// An address that a controller has just probed.
#[derive(Debug, Clone, Copy)]
pub struct Probed {
    pub evidence: Evidence,
    pub connects: bool,
}

/// How an address is worse than the one whose place it should take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Shortfall {
    #[error("is down for the routers")]
    Routers,
    #[error("does not accept connections")]
    Connection,
    #[error("does not pass its check")]
    Check,
}

impl Probed {
    /// Why `other` cannot take its place; `None` if it can. An address that does not work is no loss.
    #[must_use]
    pub fn lacks_in(&self, other: &Self) -> Option<Shortfall> {
        let (own, theirs) = (self.evidence, other.evidence);
        // Routers remember that an address was up until a client tries it again.
        let is_used = own.up > 0 && (self.connects || own.connections > 0);
        if self.connects && !other.connects {
            Some(Shortfall::Connection)
        } else if own.passes() && !theirs.passes() {
            Some(Shortfall::Check)
        } else if is_used && (own.dependent > 0 || theirs.down > 0 && theirs.up == 0) {
            Some(Shortfall::Routers)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AddressState::{Failing, Standby, Unknown, Unreachable, Working};
    use super::*;

    fn seen(passes: Option<bool>, up: u64, down: u64) -> Evidence {
        let verdict = passes.map(Verdict::of);
        Evidence {
            verdict,
            up,
            down,
            ..Evidence::default()
        }
    }

    #[test]
    fn a_service_is_down_if_no_address_works_for_any_router() {
        let (passing, failing, untried) = (seen(Some(true), 0, 0), seen(Some(false), 3, 0), seen(None, 0, 0));
        let drained = Evidence {
            drained: true,
            ..failing
        };
        let dead = Evidence {
            silent: true,
            ..failing
        };
        for (addresses, primary, service, each) in [
            ([passing, dead], true, ServiceState::Degraded, [Working, Failing]),
            ([untried, untried], false, ServiceState::Unknown, [Unknown, Unknown]),
            (
                [passing, seen(None, 10, 1)],
                false,
                ServiceState::Working,
                [Working, Working],
            ),
            (
                [passing, seen(Some(true), 9, 1)],
                false,
                ServiceState::Degraded,
                [Working, Unreachable],
            ),
            ([untried, failing], false, ServiceState::Degraded, [Unknown, Failing]),
            ([passing, drained], false, ServiceState::Working, [Working, Failing]),
            (
                [seen(Some(true), 0, 1), failing],
                false,
                ServiceState::Down,
                [Unreachable, Failing],
            ),
            ([passing, failing], true, ServiceState::Working, [Working, Standby]),
            ([failing, failing], true, ServiceState::Down, [Failing, Failing]),
        ] {
            assert_eq!(states(&addresses, primary), (service, each.into()), "{addresses:?}");
        }
    }

    #[test]
    fn an_address_gives_way_only_to_one_that_is_as_good() {
        let probed = |evidence, connects| Probed { evidence, connects };
        let (good, dead) = (
            probed(seen(Some(true), 2, 0), true),
            probed(seen(Some(false), 2, 0), false),
        );
        let (replica, blocked) = (
            probed(seen(Some(false), 0, 0), true),
            probed(seen(Some(true), 0, 2), true),
        );
        let needed = probed(
            Evidence {
                dependent: 1,
                ..good.evidence
            },
            true,
        );
        let behind_firewall = probed(
            Evidence {
                connections: 1,
                ..seen(None, 1, 0)
            },
            false,
        );
        for (own, other, lack) in [
            (good, good, None),
            (good, dead, Some(Shortfall::Connection)),
            (good, replica, Some(Shortfall::Check)),
            (good, blocked, Some(Shortfall::Routers)),
            (needed, good, Some(Shortfall::Routers)),
            (behind_firewall, blocked, Some(Shortfall::Routers)),
            (replica, good, None),
            (dead, blocked, None),
            (dead, dead, None),
        ] {
            assert_eq!(own.lacks_in(&other), lack, "{own:?} {other:?}");
        }
    }
}
