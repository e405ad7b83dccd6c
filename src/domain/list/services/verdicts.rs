//! The verdicts of the controllers' health checks as a router gets them, and which count if its sessions differ.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{Address, ServiceName};

/// What a check says about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    Passing,
    Failing,
}

impl Verdict {
    #[must_use]
    pub const fn of(passes: bool) -> Self {
        if passes { Self::Passing } else { Self::Failing }
    }
}

/// A verdict, with what a failure means for open connections. `steering::Failure` has those rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckStatus {
    Passing,
    /// It may still finish its work.
    Failing,
    /// It has not responded to any check for this long.
    Dead {
        silent_ms: u32,
    },
    /// Its liveness check fails too.
    NotLive,
    /// It fails, and its check has `on_failure = "reset"`.
    Reset,
}

impl CheckStatus {
    #[must_use]
    pub const fn verdict(self) -> Verdict {
        Verdict::of(matches!(self, Self::Passing))
    }
}

/// The primary that controllers have named. The greatest value wins, so all come to the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Primary {
    /// Rises with each change. It is not Raft's term.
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
    /// Each with the time of its change, in milliseconds on the holder's clock.
    pub verdicts: BTreeMap<Address, (CheckStatus, i64)>,
}

impl ServiceView {
    #[must_use]
    pub fn status(&self, address: &Address) -> Option<CheckStatus> {
        self.verdicts.get(address).map(|(status, _)| *status)
    }

    #[must_use]
    pub fn verdict(&self, address: &Address) -> Option<Verdict> {
        self.status(address).map(CheckStatus::verdict)
    }
}

/// The verdicts of one controller, by service.
pub type View = BTreeMap<ServiceName, ServiceView>;

/// Joins the views of several controllers; `None` without any. The verdict that changed last wins, because the view of a
/// lost controller lingers until its session times out.
pub fn merged<'a>(views: impl Iterator<Item = &'a View>) -> Option<View> {
    let mut merged = None;
    for view in views {
        let merged: &mut View = merged.get_or_insert_default();
        for (name, service) in view {
            let known = merged.entry(name.clone()).or_default();
            known.primary |= service.primary;
            known.named = known.named.take().max(service.named.clone());
            for (address, dated) in &service.verdicts {
                let latest = known.verdicts.entry(address.clone()).or_insert(*dated);
                *latest = std::cmp::max_by_key(*dated, *latest, |(_, changed_ms)| *changed_ms);
            }
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::CheckStatus::{Failing, Passing};
    use super::*;

    #[test]
    fn the_last_change_wins_and_any_view_sets_the_primary() {
        let (name, address): (ServiceName, Address) = ("db".parse().unwrap(), "h:1".parse().unwrap());
        let view = |primary, dated| {
            let verdicts = [(address.clone(), dated)].into();
            View::from([(
                name.clone(),
                ServiceView {
                    primary,
                    named: None,
                    verdicts,
                },
            )])
        };
        let views = [view(true, (Passing, -5)), View::new(), view(false, (Failing, 7))];
        assert_eq!(merged(views.iter()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().rev()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().take(0)), None);
    }
}
