//! Judges whether a new client of a service would be served, and if not, why. Every command, alert and metric shows
//! this result (promise P16). Start reading at [`judge`].
//!
//! The evidence has two sources: the controllers' health checks, and each router's report on its own connections.
//!
//! Only the servers that routers may use count. `steering` has the routers' own rules, and `tests` compares the result
//! with those in every state.
//!
//! Terms: mute in `guide/concepts.md`; down in `balancer/rules/forwarding.rs`; in service in
//! `domain/list/services/definitions/mod.rs`.

#[cfg(test)]
pub(super) mod example_tests;
#[cfg(test)]
pub(super) mod tests;

/// A server is unreachable if it is down for at least one in this many of the routers that have tried it. In a large
/// fleet, some router always has a bad link.
const UNREACHABLE_ONE_IN: u64 = 10;

/// What most controllers have found at a server, in their running checks or in a fresh trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MajorityResult {
    Passes,
    /// It responds, as a replica does to the check for a primary.
    BadStatus,
    /// It refuses connections, is silent, or also fails its liveness check.
    NoResponse,
}

/// Why a server is out of service. The greater drain takes more clients from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    /// The server's host is drained, so routers use the server as a last resort.
    Host,
    /// The server itself is drained, so routers use it only as a primary.
    Address,
}

/// What most controllers have last found at the port that clients use. A firewall may always keep a controller out, so
/// a controller counts only if it has reached the port before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PortResult {
    Open,
    Closed,
    #[default]
    Unknown,
}

/// What is known about a server. The numbers count routers.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServerFacts {
    /// The result of the health check; `None` without a check, or before its first verdict.
    pub checked: Option<MajorityResult>,
    /// `None` if the server is in service.
    pub drain: Option<Drain>,
    /// Whether the controllers have named it as the primary, even if it fails.
    pub is_primary: bool,
    /// Whether this service has no primary, and the server passes in another service that has one: as its named
    /// primary, or as a server that is no backup. A check for replicas rightly fails such a server.
    pub is_primary_elsewhere: bool,
    /// Whether the controllers have also named it as that other service's primary. While no undrained server of this
    /// service passes, the verdicts then send this service's clients to it.
    pub is_fallback: bool,
    pub is_backup: bool,
    /// Whether the service lets its clients return from a backup by themselves.
    pub has_failback: bool,
    pub port: PortResult,
    /// The routers whose last client got through, however long ago.
    pub up: u64,
    /// The routers that cannot connect.
    pub down: u64,
    /// The routers that connect, but whose clients get no answer.
    pub mute: u64,
    /// The routers that forward the service, but have had no client for this server.
    pub untried: u64,
}

/// What operators are shown, from the controllers' checks and the reports of all routers. No router reads it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ServerState {
    Working,
    Failing,
    /// Routers cannot connect to it.
    Unreachable,
    /// It accepts connections, but answers none of the routers that have tried it.
    Mute,
    /// It fails, as it should, because of its role.
    Standby,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ServiceState {
    Working,
    /// Clients are served, but something needs repair.
    Degraded,
    /// Each server that a new client could get fails its check, or is down for all routers.
    Down,
    #[default]
    Unknown,
}

/// Something to report. The numbers are indexes of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceFault {
    /// A new client would not be served.
    Down {
        /// The server that the report names. A faulty and undrained server is preferred.
        blamed: usize,
        /// A server that would take clients after its `undrain`.
        spare: Option<usize>,
    },
    /// The service has a primary, but no controller has a check that could find the next one.
    CheckLost,
    /// Several servers that are no backups pass the check of a service with a primary.
    SeveralPrimaries,
    /// The clients of a service for replicas reach nothing but this server, which is the primary of another service.
    OnlyPrimary(usize),
    /// Some routers can use no healthy server.
    RoutersCutOff,
    /// A server in service has a fault that is not part of an outage.
    Faulty(usize),
    /// This backup is the primary.
    BackupInUse(usize),
    /// This regular server passes, and the service has failback, so it will take the clients back from a backup.
    PrimaryReturning(usize),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceHealth {
    pub state: ServiceState,
    /// The state of each server, in the order in which `judge` got them.
    pub servers: Vec<ServerState>,
    /// The number of servers in service that are known to take clients.
    pub serving: usize,
    /// The gravest comes first.
    pub problems: Vec<ServiceFault>,
}

impl ServerState {
    pub const fn is_faulty(self) -> bool {
        matches!(self, Self::Failing | Self::Unreachable | Self::Mute)
    }
}

impl ServiceHealth {
    pub fn add_lost_check(&mut self) {
        let is_down = self.state == ServiceState::Down;
        self.problems.insert(usize::from(is_down), ServiceFault::CheckLost);
        if !is_down {
            self.state = ServiceState::Degraded;
        }
    }

    /// Adds that some routers can use no healthy server, unless that follows from a problem that all routers have.
    pub fn add_cut_off_routers(&mut self) {
        if matches!(
            self.problems.first(),
            Some(ServiceFault::Down { .. } | ServiceFault::OnlyPrimary(_))
        ) {
            return;
        }
        let graver = usize::from(self.problems.contains(&ServiceFault::SeveralPrimaries));
        self.problems.insert(graver, ServiceFault::RoutersCutOff);
        self.state = ServiceState::Degraded;
    }
}

impl ServerFacts {
    pub fn passes(&self) -> bool {
        self.checked == Some(MajorityResult::Passes)
    }

    /// Whether no router can be assumed to reach the server. An idle router's success may be old, and a busy router's
    /// failure may be its own fault. What the controllers find at the port decides between them.
    pub const fn is_down_for_all(&self) -> bool {
        // These are the routers that may still reach the server.
        let vouching = match self.port {
            PortResult::Closed => 0,
            PortResult::Unknown => self.up + self.mute,
            PortResult::Open => self.up + self.mute + self.untried,
        };
        self.down > 0 && vouching == 0
    }

    /// A mute server may only be slow, so it neither counts as working nor makes an outage.
    pub(super) const fn is_mute(&self) -> bool {
        self.mute > 0 && self.up == 0
    }

    /// Whether the server is known to take the clients of most routers.
    pub fn takes_clients(&self) -> bool {
        !self.is_lost() && !self.is_mute() && (self.passes() || self.up > 0)
    }

    /// Whether the server could take over from a backup that is the primary.
    pub fn can_relieve_backup(&self) -> bool {
        self.passes() && !self.is_backup && self.drain.is_none()
    }

    /// Whether the server is the primary, or the controllers may choose it.
    pub(super) fn may_be_primary(&self, has_backup: bool) -> bool {
        self.is_primary || may_become_primary(self.drain.is_some(), has_backup)
    }

    /// Whether a client would fail there.
    pub(super) fn is_lost(&self) -> bool {
        (self.checked.is_some() && !self.passes()) || self.is_down_for_all()
    }

    /// Whether a client would get a connection, to whatever end.
    fn may_connect(&self) -> bool {
        self.checked != Some(MajorityResult::NoResponse) && !self.is_down_for_all()
    }

    /// `checks_roles` says that the check is known to tell a primary from its replicas.
    fn state(&self, checks_roles: bool) -> ServerState {
        let tried = self.up + self.mute + self.down;
        let is_unreachable = self.is_down_for_all() || (self.down > 0 && self.down * UNREACHABLE_ONE_IN >= tried);
        match self.checked {
            Some(MajorityResult::BadStatus) if self.is_primary => ServerState::Failing,
            Some(MajorityResult::BadStatus) if checks_roles => ServerState::Standby,
            Some(MajorityResult::BadStatus) if self.is_primary_elsewhere && is_unreachable => ServerState::Unreachable,
            Some(MajorityResult::BadStatus) if self.is_primary_elsewhere && self.is_mute() => ServerState::Mute,
            Some(MajorityResult::BadStatus) if self.is_primary_elsewhere => ServerState::Standby,
            Some(MajorityResult::BadStatus | MajorityResult::NoResponse) => ServerState::Failing,
            _ if self.is_mute() && !self.is_down_for_all() => ServerState::Mute,
            _ if is_unreachable => ServerState::Unreachable,
            _ if self.passes() || self.up > 0 => ServerState::Working,
            _ => ServerState::Unknown,
        }
    }
}

/// In a service with backups every healthy server passes, so only the drain says that a server must get no writes. In
/// any other service, the database itself may promote a drained standby.
pub(crate) const fn may_become_primary(is_drained: bool, has_backup: bool) -> bool {
    !(is_drained && has_backup)
}

/// Judges a service by the facts of `all` its servers. `has_primary` says that the service sends all clients to one
/// server.
pub fn judge(all: &[ServerFacts], has_primary: bool) -> ServiceHealth {
    let has_backup = all.iter().any(|server| server.is_backup);
    let primary = if has_primary { primary_of(all, has_backup) } else { None };
    // A service with a backup has no roles to check, because each of its healthy servers passes.
    let checks_roles = primary.is_some() && !has_backup;
    let servers: Vec<_> = all.iter().map(|server| server.state(checks_roles)).collect();
    // These are the indexes of the servers to which routers may send a new client. If a service should have a primary
    // but has none, each server that may be chosen counts, because clients wait for one to pass. In other services, a
    // server that is drained by its address is left out.
    let usable: Vec<_> = match primary {
        Some(primary) => vec![primary],
        None if has_primary => (0..all.len())
            .filter(|index| all[*index].may_be_primary(has_backup))
            .collect(),
        None => (0..all.len())
            .filter(|index| all[*index].drain != Some(Drain::Address))
            .collect(),
    };
    // This is `Down`, or `OnlyPrimary` if the clients are served by another service's primary. The second is no outage.
    let notice = fallback(all)
        .map(ServiceFault::OnlyPrimary)
        .or_else(|| outage(all, &servers, &usable, has_primary));
    let is_down = matches!(notice, Some(ServiceFault::Down { .. }));

    let mut problems = Vec::from_iter(notice);
    // In a service with a backup, a drained server is never chosen, and does not count as a second primary.
    let possible_primaries = all
        .iter()
        .filter(|server| server.passes() && !server.is_backup && !(has_backup && server.drain.is_some()));
    if has_primary && possible_primaries.count() > 1 {
        problems.push(ServiceFault::SeveralPrimaries);
    }
    // An outage already covers the faults of the usable servers, so those are not reported again.
    for (index, server) in all.iter().enumerate() {
        if servers[index].is_faulty() && server.drain.is_none() && !(is_down && usable.contains(&index)) {
            problems.push(ServiceFault::Faulty(index));
        }
    }

    // That routers connect to a server does not show that it is the primary.
    let mut working: Vec<_> = usable.iter().map(|index| &all[*index]).collect();
    working.retain(|server| server.takes_clients() && (server.passes() || !has_primary));
    let state = if is_down {
        ServiceState::Down
    } else if usable
        .iter()
        .any(|index| servers[*index] == ServerState::Mute && all[*index].drain.is_none())
    {
        ServiceState::Degraded
    } else if notice.is_none() && working.is_empty() {
        ServiceState::Unknown
    } else if problems
        .iter()
        .all(|problem| *problem == ServiceFault::SeveralPrimaries)
    {
        // There is no problem, or only that of several primaries, in which clients are still served by one of them.
        ServiceState::Working
    } else {
        ServiceState::Degraded
    };
    // Clients are served as the operator has planned, so the following problems do not change the state.
    if let Some(backup) = primary.filter(|index| all[*index].is_backup && !is_down) {
        problems.push(ServiceFault::BackupInUse(backup));
        problems.extend(
            all.iter()
                .position(|server| server.has_failback && server.can_relieve_backup())
                .map(ServiceFault::PrimaryReturning),
        );
    }
    ServiceHealth {
        state,
        servers,
        serving: working.iter().filter(|server| server.drain.is_none()).count(),
        problems,
    }
}

/// The index of the primary, or else of the first server that the controllers are about to name.
fn primary_of(all: &[ServerFacts], has_backup: bool) -> Option<usize> {
    let named = all.iter().position(|server| server.is_primary);
    named.or_else(|| {
        all.iter()
            .position(|server| server.passes() && server.may_be_primary(has_backup))
    })
}

/// The index of another service's primary, if the verdicts send the clients there because all replicas fail or are
/// drained.
fn fallback(all: &[ServerFacts]) -> Option<usize> {
    let mut in_service = all.iter().filter(|server| server.drain.is_none());
    if !in_service.all(|server| server.checked.is_some() && !server.passes()) {
        return None;
    }
    all.iter().position(|server| {
        server.is_fallback
            && server.checked == Some(MajorityResult::BadStatus)
            && server.drain != Some(Drain::Address)
            && server.may_connect()
    })
}

/// The problem of a service in which a client would fail at each `usable` server; `None` if some server may work.
fn outage(all: &[ServerFacts], states: &[ServerState], usable: &[usize], has_primary: bool) -> Option<ServiceFault> {
    if !usable.iter().all(|index| all[*index].is_lost()) {
        return None;
    }
    // Routers still try failing servers, so clients get any server that connects, and a drained host last.
    let mut reached: Vec<_> = usable
        .iter()
        .copied()
        .filter(|index| all[*index].may_connect())
        .collect();
    if reached.iter().any(|index| all[*index].drain.is_none()) {
        reached.retain(|index| all[*index].drain.is_none());
    }
    if !has_primary && !reached.is_empty() && reached.iter().all(|index| all[*index].is_primary_elsewhere) {
        return Some(ServiceFault::OnlyPrimary(reached[0]));
    }
    let blamed = usable
        .iter()
        .copied()
        .min_by_key(|index| (!states[*index].is_faulty(), all[*index].drain.is_some()))?;
    // Every usable server is lost at this point. So without a primary, a server that is not lost must be drained.
    let spare = all.iter().position(|server| !has_primary && !server.is_lost());
    Some(ServiceFault::Down { blamed, spare })
}
