//! The *guard* decides whether a planned change could take a service down. The commands `set`, `unset`, `remove`,
//! `replace` and both drains use it. Start reading at [`risk`].
//!
//! Just before the change, the controllers try each server once, in a trial. The guard errs on the safe side. A server
//! has worked so far if its verdict or its trial says so. It will work afterwards only if its trial says so, and no
//! other evidence casts doubt on it.
//!
//! A verdict comes from the running health checks, so it may lag behind the trial. The other evidence comes from
//! routers. A change *takes* a server if it drains or drops it.
//!
//! Terms: mute, verdict in `guide/concepts.md`; down in `balancer/rules/forwarding.rs`; in service in
//! `domain/list/services/definitions/mod.rs`.

#[cfg(test)]
mod example_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::judgement::{Drain, MajorityResult, ServerFacts, ServiceFault, judge};
use pilothouse_domain::services::Address;

/// Most servers that a refusal names as examples.
pub const EXAMPLES_MAX: usize = 3;

/// A server with the evidence on it.
#[derive(Debug, Clone)]
pub struct Server {
    pub address: Address,
    /// What the running checks and the routers say, and the server's role.
    pub facts: ServerFacts,
    /// What most controllers have just found. Without a check, a server that accepts connections passes.
    pub trial: MajorityResult,
    /// Whether the server accepted a connection in its trial. If a firewall seems to keep the controllers from all
    /// servers, a router's connection counts instead.
    pub connects: bool,
}

/// The servers that one router cannot use.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnusableServers {
    pub down: BTreeSet<Address>,
    pub mute: BTreeSet<Address>,
}

/// A service before or after a change.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    pub servers: Vec<Server>,
    /// Whether the service sends all clients to one server. That server need not be known.
    pub has_primary: bool,
    /// What single routers cannot use. Routers with the same trouble share one entry.
    pub unusable_by_router: BTreeSet<UnusableServers>,
}

/// Why a change is refused. Each message is a statement about the service.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("it would have no primary any more, so writes could reach replicas")]
    PrimaryEnds,
    #[error("{0} is its primary: switch over first")]
    TakesPrimary(Address),
    #[error("its primary {0} fails this check")]
    PrimaryFails(Address),
    #[error("{0} would be a second primary, unless you name it with --backup")]
    SecondPrimary(Address),
    #[error("{0} addresses pass this check, so it does not tell the primary from the others")]
    SeveralPass(usize),
    #[error("the backup {0} would become a second primary: give the servers without it")]
    BackupEnds(Address),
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
    #[error("does not answer the routers")]
    Answer,
    #[error("does not pass its check")]
    Check,
    /// It passes a fresh trial, but routers follow the verdicts.
    #[error("has not passed its check yet")]
    Verdict,
}

impl Server {
    /// The most favourable reading of the evidence, for a server that the change takes away. One router's success keeps
    /// the server protected, whatever the probes say.
    fn at_best(&self) -> ServerFacts {
        let is_down = self.facts.is_down_for_all() && self.facts.up + self.facts.mute == 0;
        self.facts_from_trial(is_down)
    }

    /// The least favourable reading of the evidence, for a server that remains. Routers that have not tried the server
    /// do not speak for it.
    fn at_worst(&self) -> ServerFacts {
        let is_down = self.facts.is_down_for_all() || (self.facts.down > 0 && self.facts.up == 0);
        let mut facts = self.facts_from_trial(is_down);
        // A mute server neither takes clients nor counts as a fallback.
        if self.facts.is_mute() {
            facts.mute = 1;
            facts.down = 0;
            facts.is_primary_elsewhere = false;
            facts.is_fallback = false;
        }
        facts
    }

    /// The server's facts with its trial as the check, and with all routers' reports reduced to `is_down`.
    fn facts_from_trial(&self, is_down: bool) -> ServerFacts {
        ServerFacts {
            checked: Some(self.trial),
            drain: self.facts.drain,
            is_primary: self.facts.is_primary,
            is_primary_elsewhere: self.facts.is_primary_elsewhere,
            is_fallback: self.facts.is_fallback,
            is_backup: self.facts.is_backup,
            down: is_down.into(),
            ..ServerFacts::default()
        }
    }

    /// Whether the server takes clients, by the least favourable reading.
    fn works(&self) -> bool {
        self.at_worst().takes_clients()
    }

    /// Whether the trial or the verdict says that the server passes, unless even the best reading finds it down.
    fn has_worked(&self) -> bool {
        (self.trial == MajorityResult::Passes || self.facts.passes()) && !self.at_best().is_down_for_all()
    }

    /// Whether the server connects, and is neither down nor mute by the least favourable reading. It may fail its
    /// check.
    fn is_reached(&self) -> bool {
        self.connects && !self.at_worst().is_down_for_all() && !self.facts.is_mute()
    }

    /// Whether some clients may get a connection, by the most favourable reading.
    fn may_be_reached(&self) -> bool {
        self.connects && !self.at_best().is_down_for_all()
    }
}

impl Situation {
    /// Returns this situation with some servers out of service.
    #[must_use]
    pub fn draining(&self, drain: Drain, is_drained: impl Fn(&Address) -> bool) -> Self {
        let mut after = self.clone();
        for server in after.servers.iter_mut().filter(|server| is_drained(&server.address)) {
            server.facts.drain = server.facts.drain.max(Some(drain));
        }
        after
    }

    /// Whether any server works, even a drained one.
    pub fn works_anywhere(&self) -> bool {
        self.servers.iter().any(Server::has_worked)
    }

    /// Whether the server fails its trial as it should, because it is a replica or the primary of another service. In a
    /// service with backups every server should pass, so none counts as a replica.
    pub fn is_standby(&self, server: &Server) -> bool {
        let has_backup = self.servers.iter().any(|server| server.facts.is_backup);
        let is_replica = self.has_primary && !has_backup && self.passing().next().is_some();
        server.trial == MajorityResult::BadStatus && (is_replica || server.facts.is_primary_elsewhere)
    }

    /// A risk in words, with what the other servers lack.
    pub fn explain(&self, risk: &Risk) -> String {
        let lacking = self
            .in_service()
            .filter_map(|server| Some(format!("; {} {}", server.address, self.shortfall(server)?)));
        match risk {
            Risk::LastServer(_) => risk.to_string() + &lacking.take(EXAMPLES_MAX).collect::<String>(),
            Risk::TakesPrimary(primary)
                if self.server(primary).is_none() && self.in_service().any(|server| server.facts.is_backup) =>
            {
                format!("{primary} is its primary: drain it first, so that the backup takes over")
            }
            Risk::TakesPrimary(primary) if self.is_served_by(self.in_service()) => {
                format!("{primary} is its primary: drain it first, so that another server takes over")
            }
            _ => risk.to_string(),
        }
    }

    /// Returns why a server is not ready for clients, or `None` if it works or is a standby.
    pub fn shortfall(&self, server: &Server) -> Option<Shortfall> {
        if !server.connects {
            Some(Shortfall::Connection)
        } else if server.facts.is_mute() {
            Some(Shortfall::Answer)
        } else if !server.is_reached() {
            Some(Shortfall::Routers)
        } else {
            (!self.facts_as_remaining(server).takes_clients() && !self.is_standby(server)).then_some(Shortfall::Check)
        }
    }

    pub fn server(&self, address: &Address) -> Option<&Server> {
        self.servers.iter().find(|server| server.address == *address)
    }

    /// The servers that routers have in their list.
    fn listed(&self) -> impl Iterator<Item = &Server> {
        self.servers
            .iter()
            .filter(|server| self.has_primary || server.facts.drain != Some(Drain::Address))
    }

    fn in_service(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.facts.drain.is_none())
    }

    /// The regular servers that pass their trial.
    pub fn passing(&self) -> impl Iterator<Item = &Server> {
        self.servers
            .iter()
            .filter(|server| server.trial == MajorityResult::Passes && !server.facts.is_backup)
    }

    /// The service as one router has it.
    fn seen_from(&self, router: &UnusableServers) -> Self {
        let mut servers = self.servers.clone();
        for Server { address, facts, .. } in &mut servers {
            if router.down.contains(address) || router.mute.contains(address) {
                facts.up = 0;
                facts.untried = 0;
                facts.down = router.down.contains(address).into();
                facts.mute = router.mute.contains(address).into();
            }
        }
        Self {
            servers,
            has_primary: self.has_primary,
            unusable_by_router: BTreeSet::new(),
        }
    }

    /// The facts of a server that remains after the change. Routers balance by the verdicts, so a server that has only
    /// just recovered does not count yet. A primary keeps its clients until the verdicts have named its successor.
    fn facts_as_remaining(&self, server: &Server) -> ServerFacts {
        let mut facts = server.at_worst();
        if !self.has_primary && facts.passes() {
            facts.checked = server.facts.checked.or(facts.checked);
        }
        facts
    }

    /// Whether the listed servers serve the clients, by the most favourable reading.
    fn may_be_served(&self) -> bool {
        self.serves(&Vec::from_iter(self.listed().map(Server::at_best)))
    }

    /// Whether these servers alone would serve the clients, by the least favourable reading.
    fn is_served_by<'a>(&self, servers: impl Iterator<Item = &'a Server>) -> bool {
        self.serves(&Vec::from_iter(servers.map(|server| self.facts_as_remaining(server))))
    }

    /// Whether clients are served, once the verdicts have caught up with the trial.
    fn serves(&self, servers: &[ServerFacts]) -> bool {
        if !self.has_primary {
            // Clients that fall back to the primary of another service count as served.
            return servers.iter().any(ServerFacts::takes_clients)
                || matches!(judge(servers, false).problems[..], [ServiceFault::OnlyPrimary(_), ..]);
        }
        // The controllers keep a primary that passes, and otherwise may name any eligible server that does.
        let has_backup = self.servers.iter().any(|server| server.facts.is_backup);
        let mut choices: Vec<_> = servers
            .iter()
            .filter(|server| server.passes() && server.may_be_primary(has_backup))
            .collect();
        if choices.iter().any(|server| server.is_primary) {
            choices.retain(|server| server.is_primary);
        } else if choices.iter().any(|server| !server.is_backup) {
            choices.retain(|server| !server.is_backup);
        }
        !choices.is_empty() && choices.iter().all(|server| server.takes_clients())
    }
}

/// Returns the gravest risk of a change, or `None` if the change is safe. `has_new_check` says that the servers of
/// `after` were tried with another check.
pub fn risk(before: &Situation, after: &Situation, has_new_check: bool) -> Option<Risk> {
    if before.has_primary && !after.has_primary && before.servers.iter().any(|server| server.connects) {
        return Some(Risk::PrimaryEnds);
    }
    if let Some(risk) = before.listed().find_map(|server| risk_of_taking(server, before, after)) {
        return Some(risk);
    }
    let is_rejudged = has_new_check || before.has_primary != after.has_primary;
    if is_rejudged && let Some(risk) = risk_of_new_check(before, after) {
        return Some(risk);
    }
    if let Some(risk) = risk_of_ending_backup(before, after) {
        return Some(risk);
    }
    if let Some(risk) = risk_of_adding(before, after) {
        return Some(risk);
    }
    before
        .unusable_by_router
        .iter()
        .find_map(|router| risk_for_router(router, before, after))
}

/// The risk that a backup becomes a regular server, and so a second primary.
fn risk_of_ending_backup(before: &Situation, after: &Situation) -> Option<Risk> {
    let mut backups = before.servers.iter().filter(|server| server.facts.is_backup);
    let former_backup =
        backups.find(|backup| after.server(&backup.address).is_some_and(|left| !left.facts.is_backup))?;
    let adds_primary = after.has_primary && after.passing().count() > before.passing().count().max(1);
    adds_primary.then(|| Risk::BackupEnds(former_backup.address.clone()))
}

/// The risk that the change takes a server which one router needs, because that router cannot use the others.
fn risk_for_router(router: &UnusableServers, before: &Situation, after: &Situation) -> Option<Risk> {
    let before = before.seen_from(router);
    let after = after.seen_from(router);
    let needed = before
        .listed()
        .find(|server| risk_of_taking(server, &before, &after).is_some())?;
    Some(Risk::DependentRouters(needed.address.clone()))
}

/// The risk of a change that drains or drops this server.
fn risk_of_taking(taken: &Server, before: &Situation, after: &Situation) -> Option<Risk> {
    let left = after.server(&taken.address);
    // The change does not take this server: it stays, and is drained no further than before.
    if left.is_some_and(|left| left.facts.drain <= taken.facts.drain) {
        return None;
    }
    let address = taken.address.clone();
    let is_served = after.is_served_by(after.in_service());
    let may_serve_as_fallback = taken.facts.is_primary_elsewhere && taken.may_be_reached() && before.may_be_served();
    // Routers still try a failing server when no other works, so a server that merely connects may have clients.
    let is_last_reached =
        taken.may_be_reached() && !after.in_service().any(Server::is_reached) && !after.listed().any(Server::works);
    let has_served = taken.has_worked() || may_serve_as_fallback;
    if before.has_primary && strands_writers(taken, after, is_served) {
        Some(Risk::TakesPrimary(address))
    } else if (has_served && !is_served) || is_last_reached {
        Some(Risk::LastServer(address))
    } else {
        None
    }
}

/// Whether writers would lose their server with `taken`. `is_served` says whether another server could take them.
fn strands_writers(taken: &Server, after: &Situation, is_served: bool) -> bool {
    if !taken.facts.is_primary {
        // A regular server that passes may be about to become the primary.
        return !taken.facts.is_backup && taken.has_worked() && !is_served;
    }
    let is_dropped = after.server(&taken.address).is_none();
    if is_served {
        // Only a drain hands the writers over before their server leaves the list.
        return is_dropped && taken.has_worked();
    }
    // Routers that know no primary try every server, so even a dead one keeps writers from the replicas.
    let exposes_replicas = is_dropped && after.servers.iter().any(Server::may_be_reached);
    // Routers stay with a primary whose check fails or cannot run.
    exposes_replicas || taken.may_be_reached() || taken.has_worked()
}

/// The risk of a change that gives the service another check, or changes whether it has a primary.
fn risk_of_new_check(before: &Situation, after: &Situation) -> Option<Risk> {
    let primary = before
        .servers
        .iter()
        .find(|server| server.facts.is_primary && server.has_worked());
    if let Some(failing) = primary
        .and_then(|primary| after.server(&primary.address))
        .filter(|primary| !primary.works())
    {
        return Some(Risk::PrimaryFails(failing.address.clone()));
    }
    let has_worked = before.listed().any(Server::has_worked) || before.may_be_served();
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

/// The risk of a change that adds servers.
fn risk_of_adding(before: &Situation, after: &Situation) -> Option<Risk> {
    let (kept, added): (Vec<_>, Vec<_>) = after
        .servers
        .iter()
        .partition(|server| before.server(&server.address).is_some());
    let primaries = kept
        .iter()
        .filter(|server| after.has_primary && server.trial == MajorityResult::Passes && !server.facts.is_backup)
        .count();
    if let Some(second) = added
        .iter()
        .find(|server| primaries == 1 && server.trial == MajorityResult::Passes && !server.facts.is_backup)
    {
        return Some(Risk::SecondPrimary(second.address.clone()));
    }
    let dropped = before
        .in_service()
        .find(|server| server.may_be_reached() && after.server(&server.address).is_none())?;
    let added = added.iter().find(|server| !server.connects)?;
    Some(Risk::Exchange {
        dropped: dropped.address.clone(),
        added: added.address.clone(),
    })
}
