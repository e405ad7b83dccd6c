//! The decisions of a forwarder: which address a new connection tries first, and when old connections end.

use std::time::Duration;

use serde::Serialize;

/// Checks without a sign of life after which an address with open connections is probed.
const QUIET_CHECKS_MAX: u32 = 5;
/// Probes in a row that no host answers, after which its connections are closed.
const DEAD_AFTER_PROBES: u32 = 2;
/// Checks after the first bytes of a connection, within which the application has to send something to any client.
const ANSWER_CHECKS_MAX: u32 = 3;
/// Checks after which a mute address gets new connections again. Only a client's bytes can show that it works.
const MUTE_CHECKS_MAX: u32 = 30;

/// What a forwarder knows about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum Health {
    /// Nothing speaks against it.
    Up,
    /// Its host accepts connections, but the application has stopped answering them.
    Mute,
    /// The last attempt to connect failed, or a later one to another address overtook it.
    Down,
}

/// The result of an attempt to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attempt {
    /// The address accepted the connection.
    Connected,
    /// It failed, but the host may be alive: an application that stops gracefully closes its listener first.
    Failed,
    /// No host answered in time.
    Unanswered,
}

/// The observations of one address. The forwarder checks it about once a second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observations {
    is_down: bool,
    has_answered: bool,
    unanswered_attempts: u32,
    quiet_checks: u32,
    /// Checks since a new connection sent its first bytes, while no connection has received any.
    awaited_checks: u32,
}

impl Observations {
    /// Records an attempt to connect. That of a client is never `Unanswered`: only probes count towards death.
    pub fn attempted(&mut self, attempt: Attempt) {
        self.is_down = attempt != Attempt::Connected;
        match attempt {
            Attempt::Connected => (self.unanswered_attempts, self.quiet_checks) = (0, 0),
            Attempt::Failed => {}
            Attempt::Unanswered => self.unanswered_attempts = self.unanswered_attempts.saturating_add(1),
        }
    }

    /// Records a check: whether bytes have arrived since the last one, and whether a new connection awaits its first.
    pub fn checked(&mut self, has_received: bool, is_awaited: bool) {
        if has_received {
            (self.has_answered, self.unanswered_attempts) = (true, 0);
            (self.quiet_checks, self.awaited_checks) = (0, 0);
        } else {
            self.quiet_checks = self.quiet_checks.saturating_add(1);
        }
        // Some applications, such as those for logs, never answer.
        if self.has_answered && (is_awaited || self.awaited_checks > 0) {
            self.awaited_checks = (self.awaited_checks + 1) % MUTE_CHECKS_MAX;
        }
    }

    /// Whether the application has ever sent something.
    #[must_use]
    pub const fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Records that the application answers at another address, so that it should here too.
    pub const fn expect_answers(&mut self) {
        self.has_answered = true;
    }

    /// The verdict on the address.
    #[must_use]
    pub const fn health(&self) -> Health {
        if self.is_down {
            Health::Down
        } else if self.awaited_checks >= ANSWER_CHECKS_MAX {
            Health::Mute
        } else {
            Health::Up
        }
    }

    /// Whether to connect without a client. An address that works, or that no client uses, gets no probes from the fleet.
    #[must_use]
    pub const fn needs_probe(&self, has_connections: bool) -> bool {
        self.is_down || has_connections && self.quiet_checks >= QUIET_CHECKS_MAX
    }

    /// Whether the host is gone, so that its connections would hang for minutes.
    #[must_use]
    pub const fn is_dead(&self) -> bool {
        self.unanswered_attempts >= DEAD_AFTER_PROBES
    }
}

/// The order in which a new connection tries all addresses: by health, then by rank. The best take turns.
#[must_use]
pub fn order<T, R: Ord + Copy>(addresses: impl Iterator<Item = (T, Health, R)>, turn: usize) -> Vec<T> {
    let key = |health, rank| (health == Health::Down, health == Health::Mute, rank);
    let mut ranked: Vec<_> = addresses.map(|(at, health, rank)| (key(health, rank), at)).collect();
    ranked.sort_by_key(|(key, _)| *key);
    let best = ranked.iter().take_while(|(key, _)| *key == ranked[0].0).count();
    ranked[..best].rotate_left(turn.checked_rem(best).unwrap_or(0));
    ranked.into_iter().map(|(_, at)| at).collect()
}

/// What the list says about an address that may have connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Standing {
    /// It is listed, on a member in service.
    Serving,
    /// It is listed, on a drained member.
    Drained,
    /// It is not listed any more, but its member is.
    Withdrawn,
    /// Its member was removed.
    Removed,
}

impl Standing {
    /// Whether new connections may use the address.
    #[must_use]
    pub const fn is_listed(self) -> bool {
        matches!(self, Self::Serving | Self::Drained)
    }

    /// Whether its connections end, after it has been out of service for the time `since`. `has_alternative`: a serving
    /// address is up.
    #[must_use]
    pub fn ends_connections(self, since: Duration, grace: Duration, has_alternative: bool) -> bool {
        match self {
            Self::Serving => false,
            Self::Drained => since >= grace && has_alternative,
            Self::Withdrawn => since >= grace,
            Self::Removed => true,
        }
    }
}
