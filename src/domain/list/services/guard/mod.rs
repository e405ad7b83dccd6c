//! Whether a planned change could take a service down. It serves `set`, `unset`, both drains, `remove` and `replace`.
//!
//! It errs on the safe side: a server worked before if its verdict or a fresh trial says so, and works afterwards only if
//! the trial does.

#[cfg(test)]
mod tests;

use super::Address;
use super::judgement::{Checked, Drain, Evidence, ServiceState, judge};

/// Most servers that a refusal names as examples.
pub const EXAMPLES_MAX: usize = 3;

#[derive(Debug, Clone)]
pub struct Server {
    pub address: Address,
    pub evidence: Evidence,
    /// What most controllers have just found. Without a check, a server that accepts connections passes.
    pub trial: Checked,
    pub connects: bool,
    /// Some routers reach no other host in service.
    pub has_dependents: bool,
}

/// A service before or after a change.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    pub servers: Vec<Server>,
    pub has_primary: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("it would have no primary any more, so writes could reach replicas")]
    PrimaryEnds,
    #[error("{0} is its primary: switch over first")]
    TakesPrimary(Address),
    #[error("its primary {0} fails this check")]
    PrimaryFails(Address),
    #[error("{0} would be a second primary")]
    SecondPrimary(Address),
    #[error("{0} addresses pass this check, so it does not tell the primary from the others")]
    SeveralPass(usize),
    #[error("none of its addresses would accept connections and pass the check")]
    NoneWorks,
    #[error("{0} is the last of its servers that takes clients")]
    LastServer(Address),
    #[error("some routers reach only {0}")]
    DependentRouters(Address),
    #[error("it would lose {dropped}, which works, for {added}, which accepts no connections")]
    Exchange { dropped: Address, added: Address },
}

/// Why a server is not ready for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    #[error("does not accept connections")]
    Connection,
    #[error("is down for the routers")]
    Routers,
    #[error("does not pass its check")]
    Check,
}

impl Server {
    fn now(&self) -> Evidence {
        Evidence {
            checked: Some(self.trial),
            ..self.evidence
        }
    }

    fn works(&self) -> bool {
        !self.now().is_lost()
    }

    fn has_worked(&self) -> bool {
        self.works() || self.evidence.passes() && !self.evidence.is_down_for_all()
    }

    fn is_reached(&self) -> bool {
        self.connects && !self.evidence.is_down_for_all()
    }
}

impl Situation {
    /// The same, with these servers out of service.
    #[must_use]
    pub fn draining(&self, drain: Drain, is_drained: impl Fn(&Address) -> bool) -> Self {
        let mut after = self.clone();
        for server in after.servers.iter_mut().filter(|server| is_drained(&server.address)) {
            server.evidence.drain = server.evidence.drain.max(Some(drain));
        }
        after
    }

    /// Whether any server works, even a drained one.
    #[must_use]
    pub fn works_anywhere(&self) -> bool {
        self.servers.iter().any(Server::has_worked)
    }

    /// Whether the server fails its trial as it should: as a replica, or as the primary of another service.
    #[must_use]
    pub fn is_standby(&self, server: &Server) -> bool {
        let is_replica = self.has_primary && self.passing().next().is_some();
        server.trial == Checked::BadStatus && (is_replica || server.evidence.is_primary_elsewhere)
    }

    /// A risk in words, with what the other servers lack.
    #[must_use]
    pub fn explain(&self, risk: &Risk) -> String {
        let lacking = self
            .in_service()
            .filter_map(|server| Some(format!("; {} {}", server.address, self.shortfall(server)?)));
        match risk {
            Risk::LastServer(_) => risk.to_string() + &lacking.take(EXAMPLES_MAX).collect::<String>(),
            _ => risk.to_string(),
        }
    }

    /// `None` if the server works, or is a standby.
    #[must_use]
    pub fn shortfall(&self, server: &Server) -> Option<Shortfall> {
        if !server.connects {
            Some(Shortfall::Connection)
        } else if !server.is_reached() {
            Some(Shortfall::Routers)
        } else {
            (!server.works() && !self.is_standby(server)).then_some(Shortfall::Check)
        }
    }

    #[must_use]
    pub fn server(&self, address: &Address) -> Option<&Server> {
        self.servers.iter().find(|server| server.address == *address)
    }

    /// The servers that routers have in their list.
    fn listed(&self) -> impl Iterator<Item = &Server> {
        self.servers
            .iter()
            .filter(|server| self.has_primary || server.evidence.drain != Some(Drain::Address))
    }

    fn in_service(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.evidence.drain.is_none())
    }

    fn passing(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.trial == Checked::Passes)
    }

    /// Whether clients are served by these servers, once the verdicts have caught up with the trial.
    fn is_served_by<'a>(&self, servers: impl Iterator<Item = &'a Server>) -> bool {
        let all: Vec<_> = servers.map(Server::now).collect();
        if !self.has_primary {
            return matches!(judge(&all, false).state, ServiceState::Working | ServiceState::Degraded);
        }
        // The controllers keep a primary that passes, and otherwise may name any server that does.
        let mut choices: Vec<_> = all.iter().filter(|server| server.passes()).collect();
        if choices.iter().any(|server| server.is_primary) {
            choices.retain(|server| server.is_primary);
        }
        !choices.is_empty() && choices.iter().all(|server| !server.is_lost())
    }
}

/// The gravest risk of a change. `has_new_check`: the servers of `after` were tried with another check.
#[must_use]
pub fn risk(before: &Situation, after: &Situation, has_new_check: bool) -> Option<Risk> {
    if before.has_primary && !after.has_primary && before.servers.iter().any(|server| server.connects) {
        return Some(Risk::PrimaryEnds);
    }
    let is_rejudged = has_new_check || before.has_primary != after.has_primary;
    let risk = before.listed().find_map(|server| of_taking(server, before, after));
    let risk = risk.or_else(|| if is_rejudged { of_new_check(before, after) } else { None });
    risk.or_else(|| of_adding(before, after))
}

/// The risk of a change that drains or drops this server.
fn of_taking(taken: &Server, before: &Situation, after: &Situation) -> Option<Risk> {
    let left = after.server(&taken.address);
    if left.is_some_and(|left| left.evidence.drain <= taken.evidence.drain) {
        return None;
    }
    let address = taken.address.clone();
    let is_served = after.is_served_by(after.in_service());
    let is_fallback = taken.evidence.is_primary_elsewhere && taken.is_reached() && before.is_served_by(before.listed());
    // Checks fail open, so a server that merely connects may still have clients.
    let is_last_reached = taken.is_reached() && !after.in_service().any(Server::is_reached) && !after.works_anywhere();
    let drops_primary = taken.evidence.is_primary && left.is_none();
    // Routers that know no primary try every server, so even a dead one keeps writers from the replicas.
    let exposes_replicas = drops_primary && !is_served && after.servers.iter().any(Server::is_reached);
    if before.has_primary && (exposes_replicas || taken.has_worked() && (!is_served || drops_primary)) {
        Some(Risk::TakesPrimary(address))
    } else if (taken.has_worked() || is_fallback) && !is_served || is_last_reached {
        Some(Risk::LastServer(address))
    } else {
        taken.has_dependents.then_some(Risk::DependentRouters(address))
    }
}

fn of_new_check(before: &Situation, after: &Situation) -> Option<Risk> {
    let primary = before
        .servers
        .iter()
        .find(|server| server.evidence.is_primary && server.has_worked());
    if let Some(failing) = primary
        .and_then(|primary| after.server(&primary.address))
        .filter(|primary| !primary.works())
    {
        return Some(Risk::PrimaryFails(failing.address.clone()));
    }
    let has_worked = before.listed().any(Server::has_worked) || before.is_served_by(before.listed());
    if has_worked && !after.is_served_by(after.listed()) {
        return Some(Risk::NoneWorks);
    }
    // A further equal writer passes too, and says nothing about the check.
    let passing = after
        .passing()
        .filter(|server| before.server(&server.address).is_some())
        .count();
    let passed = if before.has_primary {
        before.passing().count()
    } else {
        0
    };
    (after.has_primary && passing > passed.max(1)).then_some(Risk::SeveralPass(passing))
}

fn of_adding(before: &Situation, after: &Situation) -> Option<Risk> {
    let (kept, added): (Vec<_>, Vec<_>) = after
        .servers
        .iter()
        .partition(|server| before.server(&server.address).is_some());
    let primaries = kept
        .iter()
        .filter(|server| after.has_primary && server.trial == Checked::Passes)
        .count();
    if let Some(second) = added
        .iter()
        .find(|server| primaries == 1 && server.trial == Checked::Passes)
    {
        return Some(Risk::SecondPrimary(second.address.clone()));
    }
    let dropped = before
        .in_service()
        .find(|server| server.is_reached() && after.server(&server.address).is_none())?;
    let added = added.iter().find(|server| !server.connects)?;
    Some(Risk::Exchange {
        dropped: dropped.address.clone(),
        added: added.address.clone(),
    })
}
