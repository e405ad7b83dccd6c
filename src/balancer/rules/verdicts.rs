//! The verdicts of the controllers' health checks, as a router gets them. [`merged`] decides which verdicts count if
//! the router's sessions differ.
//!
//! A *verdict set* is all verdicts of one controller. A router gets one such set over each of its sessions. Each
//! verdict carries the time of its last change.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use pilothouse_domain::services::{Address, ServiceName};

/// The result of a server's health check, as the majority of the controllers has decided it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// The server is healthy, and should get new connections.
    Passing,
    /// The server fails its check. A standby does so too, if only the primary may pass.
    Failing,
}

impl Verdict {
    pub const fn of(passes: bool) -> Self {
        if passes { Self::Passing } else { Self::Failing }
    }
}

/// What the controllers send to routers: a verdict, with what a failure means for open connections.
/// `steering::Failure` has those rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
pub enum RoutingVerdict {
    Passing,
    /// The server fails, but may still finish its work.
    Failing,
    /// The server has not responded to any check for this long.
    Dead {
        silent_ms: u32,
    },
    /// The server's liveness check fails too.
    NotLive,
    /// The server fails, and its check has `on_failure = "reset"`.
    Reset,
}

impl RoutingVerdict {
    pub const fn verdict(self) -> Verdict {
        Verdict::of(matches!(self, Self::Passing))
    }
}

/// The primary that controllers have named. The greatest value wins, so all controllers and routers end up with the
/// same primary.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Primary {
    /// A number that rises with each change of the primary. It is not Raft's term.
    pub term: u64,
    pub address: Address,
}

/// The verdicts on one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceView {
    /// Whether only one address at a time may get connections.
    pub primary: bool,
    /// That address, also while it fails. Controllers of 0.7 name none.
    pub named: Option<Primary>,
    /// Whether a majority of the voters names that primary and sees it pass, so that its term does not matter.
    pub is_confirmed: bool,
    /// The other servers that fail so clearly that the controller would leave them. `verdicts` cannot say that, because
    /// it has all servers but the primary as failing.
    pub lost: BTreeSet<Address>,
    /// The verdict on each address, with the time of its change in milliseconds on the holder's clock.
    pub verdicts: BTreeMap<Address, (RoutingVerdict, i64)>,
}

impl ServiceView {
    pub fn status(&self, address: &Address) -> Option<RoutingVerdict> {
        self.verdicts.get(address).map(|(status, _)| *status)
    }

    pub fn verdict(&self, address: &Address) -> Option<Verdict> {
        self.status(address).map(RoutingVerdict::verdict)
    }

    fn term(&self) -> Option<u64> {
        self.named.as_ref().map(|named| named.term)
    }
}

/// The verdicts of one controller, by service.
pub type VerdictSet = BTreeMap<ServiceName, ServiceView>;

/// Joins the views of several controllers. Returns `None` if there is no view.
///
/// The verdict that changed last wins, because the view of a lost controller lingers until its session times out. If a
/// controller names a primary with an older term than another controller, its verdicts on that service are ignored.
pub fn merged<'a>(views: impl Iterator<Item = &'a VerdictSet>) -> Option<VerdictSet> {
    let views: Vec<_> = views.collect();
    if views.is_empty() {
        return None;
    }
    let mut merged = VerdictSet::new();
    for &view in &views {
        for (name, service) in view {
            let known = merged.entry(name.clone()).or_default();
            known.primary |= service.primary;
            let latest_term = views.iter().filter_map(|view| view.get(name)?.term()).max();
            if service.term().is_some_and(|term| Some(term) < latest_term) {
                continue;
            }
            known.named = known.named.take().max(service.named.clone());
            for (address, dated) in &service.verdicts {
                let latest = known.verdicts.entry(address.clone()).or_insert(*dated);
                *latest = std::cmp::max_by_key(*dated, *latest, |(_, changed_ms)| *changed_ms);
            }
        }
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use super::RoutingVerdict::{Failing, Passing};
    use super::*;

    #[test]
    fn the_last_change_wins_and_any_view_sets_the_primary() {
        let (name, address): (ServiceName, Address) = ("db".parse().unwrap(), "h:1".parse().unwrap());
        let view = |primary, dated| {
            let verdicts = [(address.clone(), dated)].into();
            VerdictSet::from([(
                name.clone(),
                ServiceView {
                    primary,
                    verdicts,
                    ..ServiceView::default()
                },
            )])
        };
        let views = [view(true, (Passing, -5)), VerdictSet::new(), view(false, (Failing, 7))];
        assert_eq!(merged(views.iter()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().rev()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().take(0)), None);
    }

    #[test]
    fn a_view_from_before_the_last_change_of_the_primary_does_not_count() {
        let name: ServiceName = "db".parse().unwrap();
        let address: Address = "h:1".parse().unwrap();
        let view = |term: Option<u64>, dated| {
            let service = ServiceView {
                primary: true,
                named: term.map(|term| Primary {
                    term,
                    address: format!("h:{term}").parse().unwrap(),
                }),
                verdicts: [(address.clone(), dated)].into(),
                ..ServiceView::default()
            };
            VerdictSet::from([(name.clone(), service)])
        };
        let views = [view(Some(1), (Passing, 9)), view(Some(2), (Failing, 7))];
        assert_eq!(merged(views.iter()), Some(views[1].clone()));
        assert_eq!(merged(views.iter().rev()), Some(views[1].clone()));
        // A controller of 0.7 names no primary, so it is never behind.
        let views = [view(None, (Passing, 9)), view(Some(2), (Failing, 7))];
        assert_eq!(merged(views.iter()), Some(view(Some(2), (Passing, 9))));
    }
}
