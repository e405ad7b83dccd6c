//! Whether a server is ready for clients. `undrain --wait` and `cluster replace` wait for that.
//!
//! A server is ready if, in each of its services, a fresh trial and its state both say that it works or is a standby.
//! The leader asks this question, because only the controllers know the checks in their files.
//!
//! A server's *state* is what operators are shown, from the running checks and the routers' reports. A standby has a
//! bad status because of its role.
//!
//! Terms: standby in `guide/concepts.md`; bad status in `balancer/rules/checks/mod.rs`; trial in
//! `controller/cluster/trials.rs`.

#[cfg(test)]
mod tests;

use super::guard::Shortfall;
use super::judgement::{MajorityResult, ServerState};

/// What the server has to be ready for. The names are on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReadinessPolicy {
    /// The server returns from a drain.
    Undrain,
    /// The server is about to displace the server of an old host.
    Replacing,
    /// The server has displaced that of an old host, and the old host is about to be removed.
    Replaced,
}

/// What a passed check shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckKind {
    Unchecked,
    /// An open port does not show that a server has finished its start.
    Port,
    /// The check asks the application itself, with a URL or a command.
    Application,
}

/// What is known about one service that lists the server.
#[derive(Debug, Clone)]
pub struct ServiceReport {
    pub check: CheckKind,
    /// The server in question.
    pub server: ServerReport,
    /// The other servers of the service.
    pub others: Vec<ServerReport>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ServerReport {
    /// The result of a fresh check. Only the servers of stored services get one.
    pub trial: Option<MajorityResult>,
    /// Whether the trial has a bad status because of the server's role.
    pub is_standby: bool,
    pub state: ServerState,
    pub is_reached_by_a_router: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The server is not ready. The number is the index of the first service in which it is not.
    Unready(usize, Shortfall),
}

/// Decides whether a server is ready. `services` are the services that list it.
pub fn readiness(services: &[ServiceReport], policy: ReadinessPolicy) -> Readiness {
    // A healthy replica fails either the check for synchronous replicas or that for asynchronous ones.
    let has_started = services.iter().any(ServiceReport::proves_start);
    for (index, service) in services.iter().enumerate() {
        // So a bad status may be excused once another service's check shows that the server has started.
        let is_excused = has_started && service.has_excusable_status(policy);
        // A service that works nowhere would not work on a new host either.
        let counts = policy == ReadinessPolicy::Undrain || service.works_anywhere();
        if let Some(shortfall) = service.shortfall()
            && counts
            && !is_excused
        {
            return Readiness::Unready(index, shortfall);
        }
    }
    Readiness::Ready
}

impl ServerReport {
    fn passes(&self) -> bool {
        self.trial == Some(MajorityResult::Passes)
    }

    fn has_unexplained_status(&self) -> bool {
        self.trial == Some(MajorityResult::BadStatus) && !self.is_standby
    }
}

impl ServiceReport {
    fn is_checked(&self) -> bool {
        self.check != CheckKind::Unchecked
    }

    /// Whether this service shows that the server's application has finished its start.
    fn proves_start(&self) -> bool {
        self.check == CheckKind::Application && self.server.passes() && self.shortfall().is_none()
    }

    /// Whether a bad status does not count against the server. A new replica that still lags must not displace a
    /// healthy one, so during a replacement another server must share that status.
    fn has_excusable_status(&self, policy: ReadinessPolicy) -> bool {
        let is_usual = self.others.iter().any(ServerReport::has_unexplained_status);
        self.server.trial == Some(MajorityResult::BadStatus) && (is_usual || policy != ReadinessPolicy::Replacing)
    }

    fn works_anywhere(&self) -> bool {
        let mut all = self.others.iter().chain([&self.server]);
        all.any(|server| server.passes() || (self.is_checked() && server.state == ServerState::Working))
    }

    /// Returns what the server lacks. Its state may be from before a restart, and routers do not follow the trial. So
    /// both must say that it works.
    fn shortfall(&self) -> Option<Shortfall> {
        match self.server.state {
            _ if self.server.trial == Some(MajorityResult::NoResponse) => Some(Shortfall::Connection),
            _ if self.server.has_unexplained_status() => Some(Shortfall::Check),
            ServerState::Unreachable if !self.server.is_reached_by_a_router => Some(Shortfall::Routers),
            ServerState::Mute => Some(Shortfall::Answer),
            ServerState::Failing | ServerState::Unknown if self.is_checked() => Some(Shortfall::Verdict),
            _ => None,
        }
    }
}
