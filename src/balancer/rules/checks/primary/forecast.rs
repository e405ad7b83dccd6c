//! Predicts where `primary` will move a primary, so that a command can say so before it changes anything.
//!
//! `primary` has the rules by which the controllers name the primary. They prefer the server with the least
//! `PrimaryPreference`: a regular server, then a backup, then a drained server if the service has no backup.

use crate::checks::PrimaryPreference;

/// A server as it will be after a change.
#[derive(Debug, Clone, Copy)]
pub struct Contender {
    pub rank: PrimaryPreference,
    /// Unlike the rank, this also holds while the server is drained.
    pub is_backup: bool,
    /// Whether the server passes its health check.
    pub passes: bool,
    /// Whether the server is the primary before the change.
    pub is_primary: bool,
}

/// Where the primary will move. The numbers are indexes of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrimaryMove {
    /// This server takes over within seconds.
    To(usize),
    /// This regular server takes over from a backup once it has passed for 30 s, which it may have done already.
    BackTo(usize),
    /// The next server that passes takes over.
    ToNextPassing,
}

/// Returns `None` if the primary stays. `servers` are in the order of their service. If the change drops the primary,
/// it is not among them. `leaves_backup` says that the service has failback, or that the change makes the primary a backup.
pub fn forecast(servers: &[Contender], leaves_backup: bool) -> Option<PrimaryMove> {
    let has_backup = servers.iter().any(|server| server.is_backup);
    let passing =
        (0..servers.len()).filter(|index| servers[*index].passes && servers[*index].rank.may_be_chosen(has_backup));
    let best = passing.min_by_key(|index| servers[*index].rank);
    let Some(primary) = servers.iter().find(|server| server.is_primary && server.passes) else {
        return Some(best.map_or(PrimaryMove::ToNextPassing, PrimaryMove::To));
    };
    let better = best.filter(|index| servers[*index].rank < primary.rank);
    match primary.rank {
        PrimaryPreference::Regular => None,
        PrimaryPreference::Backup if !leaves_backup => None,
        PrimaryPreference::Backup => {
            let regular = servers
                .iter()
                .position(|server| server.rank == PrimaryPreference::Regular);
            better.or(regular).map(PrimaryMove::BackTo)
        }
        PrimaryPreference::Drained => Some(better.map_or(PrimaryMove::ToNextPassing, PrimaryMove::To)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::tests::{address, decide, name, policy, scope, with_saved};
    use crate::checks::{CheckOutcome, CheckResult, ServiceResults};
    use crate::verdicts::Primary;
    use pilothouse_domain::services::Address;

    /// The primary that a controller names after 5 s and after 35 s. It begins with server 1.
    fn named(servers: &[Contender], has_failback: bool) -> [Address; 2] {
        let mut scope = scope(1);
        scope.with_failback.extend(has_failback.then(name));
        let mut own = ServiceResults {
            policy: policy(true),
            ..ServiceResults::default()
        };
        for (at, server) in servers.iter().enumerate() {
            let outcome = if server.passes {
                CheckOutcome::Passed
            } else {
                CheckOutcome::Unreachable
            };
            own.results.insert(address(at), CheckResult::new(outcome, ""));
            scope
                .drained
                .extend((server.rank == PrimaryPreference::Drained).then(|| address(at)));
            scope
                .backups
                .entry(name())
                .or_default()
                .extend((server.rank == PrimaryPreference::Backup).then(|| address(at)));
        }
        let mut aggregator = with_saved(Some(Primary {
            term: 1,
            address: address(1),
        }));
        decide(&mut aggregator, 0, own.clone(), &scope, 0);
        [5_000, 35_000].map(|now_ms| {
            decide(&mut aggregator, 0, own.clone(), &scope, now_ms).primaries[&name()]
                .address
                .clone()
        })
    }

    #[test]
    fn the_forecast_agrees_with_the_controllers_in_every_state() {
        for number in 0..432 {
            let has_failback = number >= 216;
            let mut servers = [number % 6, number / 6 % 6, number / 36 % 6].map(|state| Contender {
                rank: [
                    PrimaryPreference::Regular,
                    PrimaryPreference::Backup,
                    PrimaryPreference::Drained,
                ][state % 3],
                is_backup: state % 3 == 1,
                passes: state < 3,
                is_primary: false,
            });
            servers[1].is_primary = true;
            let foreseen = forecast(&servers, has_failback);
            let expected = match foreseen {
                Some(PrimaryMove::To(at)) => [at, at],
                Some(PrimaryMove::BackTo(at)) if servers[at].passes => [1, at],
                _ => [1, 1],
            };
            assert_eq!(named(&servers, has_failback), expected.map(address), "{servers:?}");
            if let Some(PrimaryMove::To(at) | PrimaryMove::BackTo(at)) = foreseen {
                assert_ne!(at, 1, "{servers:?}");
                servers[at].passes = true;
                assert_eq!(named(&servers, has_failback)[1], address(at), "{servers:?}");
            }
        }
    }
}
