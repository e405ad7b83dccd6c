//! The next step of the wait that follows a drain, for `cluster drain`, `services drain` and `cluster replace`.
//!
//! The command waits until another server is the primary, then until the routers have followed, and then for the open
//! connections. It looks at the cluster, and this module decides. All times count from the start of the wait.
//!
//! A router has *followed* a drain once it sends no new clients to the drained servers. A *look* is one query of the
//! cluster, which gives an `Observation`.
//!
//! Terms: guard in `balancer/rules/guard/mod.rs`.

#[cfg(test)]
mod tests;

use std::time::Duration;

/// Default time limit for the routers to follow. It leaves room for a controller that restarts while a router is away.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// Default time limit for a controller or a server to start, for a switchover, and for connections to end.
pub const OPERATOR_TIMEOUT: Duration = Duration::from_secs(300);
/// Longest wait for the controllers to name a primary. A new check has its first verdict within two timeouts.
pub const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that connections get if a router cannot count them, or would never end them.
pub const GRACE: Duration = Duration::from_secs(30);

/// The command that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `cluster drain`, after which connections may stay.
    Host,
    /// `services drain`, after which connections may stay.
    Server,
    /// `services drain --wait`, which needs all connections to end.
    IdleServer,
    /// `cluster replace`, which cuts the connections after the operator's `--grace`. Without that, it waits until the
    /// routers have ended them. Each router knows its own grace, and shortens it for a server that it finds dead.
    Replacement { grace: Option<Duration> },
}

/// What the command has found out about the drained servers. A leader has confirmed it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observation {
    /// Whether the drain has been lifted during the wait.
    pub is_undrained: bool,
    /// Whether a service of the drained servers has gone down since the drain.
    pub has_new_outage: bool,
    /// Whether one of the drained servers is a primary that passes its check.
    pub has_primary: bool,
    /// Whether some routers may still send new clients to the drained servers. `waiting` decides that for each router.
    pub awaits_routers: bool,
    /// Whether routers report open connections to the drained servers.
    pub has_connections: bool,
    /// Some routers cannot count their connections.
    pub has_uncounted: bool,
}

/// What the command waits for, or why it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The drain has been lifted.
    Undrained,
    /// A drained server is still the primary.
    Primary,
    /// Some routers have not followed the drain.
    Routers,
    /// Connections to the drained servers are open, or cannot be counted.
    Connections,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Done,
    /// The grace is over, and the command goes on although connections are open.
    Cut,
    Wait(Obstacle),
    Fail(Obstacle),
}

#[derive(Debug, Clone)]
pub struct DrainWait {
    purpose: Purpose,
    /// Whether the operator has passed `--accept-risk`. The command then does not wait for another primary.
    accepts_risk: bool,
    /// The operator's limit, which replaces the default ones.
    timeout: Option<Duration>,
    /// When the wait for the routers ended, and the wait for the connections began.
    followed_at: Option<Duration>,
    /// When the command first found that a drained server is the primary.
    primary_since: Option<Duration>,
}

impl DrainWait {
    pub const fn new(purpose: Purpose, accepts_risk: bool, timeout: Option<Duration>) -> Self {
        Self {
            purpose,
            accepts_risk,
            timeout,
            followed_at: None,
            primary_since: None,
        }
    }

    /// Whether to ask the guard again before the next step. An outage must not wait for the last connection.
    pub const fn needs_guard(&self, seen: &Observation) -> bool {
        seen.has_new_outage && !seen.is_undrained && !self.accepts_risk
    }

    /// Whether the time limit is over: that for the routers, or that for the connections once the routers have
    /// followed. The command also asks this after a failed look.
    pub fn is_overdue(&self, now: Duration) -> bool {
        let default = if self.followed_at.is_some() {
            OPERATOR_TIMEOUT
        } else {
            FOLLOW_TIMEOUT
        };
        self.exceeds(default, now)
    }

    /// Records what a look has found, and returns what the command does next.
    pub fn next_step(&mut self, seen: &Observation, now: Duration) -> Step {
        if seen.is_undrained {
            return Step::Fail(Obstacle::Undrained);
        }
        if seen.has_primary && !self.accepts_risk {
            return self.await_other_primary(now);
        }
        // Routers never leave a primary, so an operator who accepts that would wait in vain.
        if seen.awaits_routers && !seen.has_primary && self.waits_for_routers() {
            return wait_unless(self.is_overdue(now), Obstacle::Routers);
        }
        self.await_connections(seen, now)
    }

    /// Whether the command waits until the routers have followed the drain. It does not if the operator has accepted
    /// the risk for a whole host, because that risk includes routers that never follow.
    const fn waits_for_routers(&self) -> bool {
        !self.accepts_risk || matches!(self.purpose, Purpose::Server | Purpose::IdleServer)
    }

    /// The controllers move the clients to another passing server, such as a backup, within moments. If that does not
    /// happen, the database must switch over, and only a replacement waits for that.
    fn await_other_primary(&mut self, now: Duration) -> Step {
        let since = *self.primary_since.get_or_insert(now);
        let awaits_switchover = matches!(self.purpose, Purpose::Replacement { .. });
        let is_stuck = !awaits_switchover && now >= since + PRIMARY_TIMEOUT;
        wait_unless(is_stuck || self.exceeds(OPERATOR_TIMEOUT, now), Obstacle::Primary)
    }

    fn await_connections(&mut self, seen: &Observation, now: Duration) -> Step {
        let followed_at = *self.followed_at.get_or_insert(now);
        let followed_for = now.saturating_sub(followed_at);
        let cut_after = match self.purpose {
            Purpose::Host | Purpose::Server => return Step::Done,
            Purpose::IdleServer => None,
            // Routers never end the connections of a primary.
            Purpose::Replacement { grace } => grace.or(seen.has_primary.then_some(GRACE)),
        };
        match cut_after {
            Some(grace) if seen.has_connections || seen.has_uncounted => {
                if followed_for < grace {
                    Step::Wait(Obstacle::Connections)
                } else {
                    Step::Cut
                }
            }
            None if seen.has_connections || (seen.has_uncounted && followed_for < GRACE) => {
                wait_unless(self.is_overdue(now), Obstacle::Connections)
            }
            _ => Step::Done,
        }
    }

    /// Whether the wait has exceeded its time limit. The grace of a replacement does not count against that limit.
    fn exceeds(&self, default: Duration, now: Duration) -> bool {
        let mut waited = now;
        if let Purpose::Replacement { grace } = self.purpose
            && let Some(followed_at) = self.followed_at
        {
            // The grace begins at `followed_at`. The time stands still there, and goes on when the grace is over.
            waited = now.saturating_sub(grace.unwrap_or(GRACE)).max(followed_at);
        }
        waited >= self.timeout.unwrap_or(default)
    }
}

const fn wait_unless(is_over: bool, obstacle: Obstacle) -> Step {
    if is_over {
        Step::Fail(obstacle)
    } else {
        Step::Wait(obstacle)
    }
}
