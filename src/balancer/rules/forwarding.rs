//! What a forwarder has observed of an address, and when the list ends the connections to it.
//!
//! For a forwarder, an address is *down* if connecting fails. A *probe* is an attempt to connect that no client has
//! caused. A *sticky* forwarder sends all clients to one server, whereas round robin lets the servers take turns.
//!
//! A "check" here is the forwarder's own look at its connections, about once a second. It is not a health check.
//! `connection_tests` lists what follows from each thing that a server can do with a connection.
//!
//! Terms: mute in `guide/concepts.md`.

use std::time::Duration;

use serde::Serialize;

/// The most checks between two probes of an address that is down. The pause doubles until it reaches this number.
const PROBE_CHECKS_MAX: u32 = 8;
/// After a connection's first bytes, the application has this many checks to send something to any client.
const ANSWER_CHECKS_MAX: u32 = 3;
/// After this many checks, a mute address gets new connections again, because only a client's bytes can show that it
/// works.
const MUTE_CHECKS_MAX: u32 = 30;
/// This many unanswered connections confirm a mute server. One or two may be slow requests, or workers that wait for a
/// job.
const UNANSWERED_CONNECTIONS_MIN: u32 = 3;
/// A server that ends an unused connection within this time has turned its client away. A later end is an idle timeout.
const TURNED_AWAY_WITHIN: Duration = Duration::from_secs(1);

/// What a forwarder knows about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr, strum::EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum Health {
    /// The last attempt to connect succeeded.
    Up,
    /// Its host accepts connections, but the application has stopped answering them.
    Mute,
    /// The last attempt to connect failed, or a later one to another address overtook it.
    Down,
    /// No client has tried it yet.
    Unknown,
}

impl Health {
    /// Whether the forwarder has found a fault.
    pub const fn is_faulty(self) -> bool {
        matches!(self, Self::Mute | Self::Down)
    }
}

/// The result of an attempt to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attempt {
    /// The address accepted the connection.
    Connected,
    /// The attempt failed, but the host may be alive. An application that stops gracefully closes its listener first.
    Failed,
}

/// The first thing that happens on a connection. An end is a close or a reset.
#[derive(Debug, Clone, Copy)]
pub enum Opening {
    ClientSent,
    ClientEnded,
    ServerSent,
    ServerEnded { after: Duration },
}

impl Opening {
    /// Whether the connection counts against its server, until that server sends bytes to any client.
    pub fn awaits_answer(self) -> bool {
        match self {
            Self::ClientSent => true,
            Self::ServerEnded { after } => after < TURNED_AWAY_WITHIN,
            Self::ClientEnded | Self::ServerSent => false,
        }
    }
}

/// What the connections to a server have done since the last check.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// Whether the server has sent bytes on any connection.
    pub has_received: bool,
    /// The new connections that have begun to await an answer since the server's last bytes. Only bytes are an answer,
    /// because a relay in front of a stopped application still closes connections in order.
    pub awaiting: u32,
}

/// The observations of one address. The forwarder checks it about once a second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observations {
    is_tried: bool,
    /// The checks since the address went down. It is `None` while the address is not down.
    down_checks: Option<u32>,
    /// Whether the application is known to send bytes, here or at another address. Only then can it become mute.
    has_answered: bool,
    /// Checks since a new connection sent its first bytes, while no connection has received any.
    awaited_checks: u32,
    /// For how many more checks the address is reported as mute, although it gets connections again.
    retrial_checks: u32,
    /// The `awaiting` connections of the last checks, the oldest first. They are not overdue yet.
    awaiting: [u32; ANSWER_CHECKS_MAX as usize - 1],
    /// The connections that have become overdue since the server's last answer.
    unanswered_connections: u32,
}

impl Observations {
    /// Records an attempt to connect.
    pub fn attempted(&mut self, attempt: Attempt) {
        self.is_tried = true;
        self.down_checks = if attempt == Attempt::Connected {
            None
        } else {
            self.down_checks.or(Some(0))
        };
    }

    /// Records a check.
    pub fn observed(&mut self, traffic: Traffic) {
        self.down_checks = self.down_checks.map(|checks| checks.wrapping_add(1));
        if traffic.has_received {
            self.has_answered = true;
            self.stop_waiting();
        }
        self.retrial_checks = self.retrial_checks.saturating_sub(1);
        // `awaited_checks` wraps to 0 below, so the mute address gets new connections again. That is its retrial.
        if self.awaited_checks + 1 == MUTE_CHECKS_MAX {
            self.retrial_checks = MUTE_CHECKS_MAX;
        }
        // Some applications, such as those for logs, never answer.
        if !self.has_answered {
            return;
        }
        if traffic.awaiting > 0 || self.awaited_checks > 0 {
            self.awaited_checks += 1;
            if self.awaited_checks == MUTE_CHECKS_MAX {
                self.awaited_checks = 0;
            }
        }
        let [overdue, recent] = self.awaiting;
        self.awaiting = [recent, traffic.awaiting];
        self.unanswered_connections = self.unanswered_connections.saturating_add(overdue);
    }

    /// Whether the application has ever sent something, or `expect_answers` was called.
    pub const fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Records that the application answers at another address, so that it should here too.
    pub const fn expect_answers(&mut self) {
        self.has_answered = true;
    }

    /// Ends [`Health::Mute`], because a client or a health check has got a response.
    pub const fn stop_waiting(&mut self) {
        self.awaited_checks = 0;
        self.retrial_checks = 0;
        self.awaiting = [0; _];
        self.unanswered_connections = 0;
    }

    /// The health by which a forwarder orders its servers. Round robin avoids a server after one unanswered connection,
    /// because that costs nothing. A sticky forwarder would split its clients, so it waits for several.
    pub const fn steering_health(&self, is_sticky: bool) -> Health {
        if is_sticky {
            self.confirmed(self.health())
        } else {
            self.health()
        }
    }

    /// Turns `Mute` into `Up`, unless enough unanswered connections confirm it.
    const fn confirmed(&self, health: Health) -> Health {
        match health {
            Health::Mute if self.unanswered_connections < UNANSWERED_CONNECTIONS_MIN => Health::Up,
            _ => health,
        }
    }

    /// The health that operators see, and by which the cluster judges whether a change is safe. A mute address stays
    /// mute here while it gets another chance, because that chance does not show that it works.
    pub const fn reported_health(&self) -> Health {
        match self.health() {
            Health::Up if self.retrial_checks > 0 => self.confirmed(Health::Mute),
            health => self.confirmed(health),
        }
    }

    /// The health of the address. One unanswered connection is enough to make it mute here.
    pub const fn health(&self) -> Health {
        if self.down_checks.is_some() {
            Health::Down
        } else if self.awaited_checks >= ANSWER_CHECKS_MAX {
            Health::Mute
        } else if self.is_tried {
            Health::Up
        } else {
            Health::Unknown
        }
    }

    /// Whether to probe the address at this check. Only an address that is down is probed, with or without connections.
    pub const fn needs_probe(&self, _has_connections: bool) -> bool {
        matches!(self.down_checks, Some(checks) if checks.is_power_of_two() || checks.is_multiple_of(PROBE_CHECKS_MAX))
    }
}

/// Orders addresses by health, and then by rank. The best addresses take turns. This function knows no verdicts, so the
/// router itself does not use it.
pub fn order<T, R: Ord + Copy>(addresses: impl Iterator<Item = (T, Health, R)>, turn: usize) -> Vec<T> {
    let keyed =
        addresses.map(|(address, health, rank)| (address, (health == Health::Down, health == Health::Mute, rank)));
    in_turn(keyed, turn)
}

/// Orders addresses by their keys. The addresses with the least key take turns in first place: each increase of `turn`
/// puts the next of them first.
pub(super) fn in_turn<T, K: Ord + Copy>(addresses: impl Iterator<Item = (T, K)>, turn: usize) -> Vec<T> {
    let mut ranked: Vec<_> = addresses.collect();
    ranked.sort_by_key(|(_, key)| *key);
    let best = ranked.iter().take_while(|(_, key)| *key == ranked[0].1).count();
    ranked[..best].rotate_left(turn.checked_rem(best).unwrap_or(0));
    ranked.into_iter().map(|(at, _)| at).collect()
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
    /// It is not listed any more, but its member is. That includes a drained server of a balanced service.
    Withdrawn,
    /// Its member was removed.
    Removed,
}

impl Standing {
    /// Whether new connections may use the address.
    pub const fn is_listed(self) -> bool {
        matches!(self, Self::Serving | Self::Drained)
    }

    /// Whether the connections to an address end, after it has been out of service for the time `since`.
    /// `has_alternative` says that some serving address has no fault.
    pub fn ends_connections(self, since: Duration, grace: Duration, has_alternative: bool) -> bool {
        match self {
            Self::Serving => false,
            Self::Drained => since >= grace && has_alternative,
            Self::Withdrawn => since >= grace,
            Self::Removed => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answering() -> Observations {
        let mut seen = Observations::default();
        seen.attempted(Attempt::Connected);
        seen.expect_answers();
        seen
    }

    /// A digit counts new connections. The server sends bytes at `b`.
    fn traffic(letter: char) -> Traffic {
        Traffic {
            has_received: letter == 'b',
            awaiting: letter.to_digit(10).unwrap_or(0),
        }
    }

    #[test]
    fn only_several_unanswered_connections_confirm_a_mute_server() {
        use Health::{Mute, Up};
        let half_minute = "0".repeat(30);
        for (checks, for_round_robin, confirmed) in [
            ("100", Mute, Up),
            ("20000", Mute, Up),
            ("30", Up, Up),
            ("300", Mute, Mute),
            ("10020", Mute, Up),
            ("100200", Mute, Mute),
            ("3b00", Up, Up),
            ("300b", Up, Up),
            ("200b200", Mute, Up),
            ("2b200", Mute, Up),
            (&format!("1{half_minute}"), Up, Up),
            (&format!("2{half_minute}100"), Mute, Mute),
        ] {
            let mut seen = answering();
            checks.chars().for_each(|letter| seen.observed(traffic(letter)));
            assert_eq!(seen.steering_health(false), for_round_robin, "{checks}");
            assert_eq!(seen.steering_health(true), confirmed, "{checks}");
            assert_eq!(seen.reported_health(), confirmed, "{checks}");
        }
    }

    #[test]
    fn a_frozen_server_is_reported_as_mute_until_it_answers() {
        let mut seen = answering();
        for check in 1..=3 * MUTE_CHECKS_MAX {
            seen.observed(traffic('3'));
            assert_eq!(seen.reported_health() == Health::Mute, check >= ANSWER_CHECKS_MAX);
        }
        assert_eq!(seen.health(), Health::Up);
        seen.observed(Traffic {
            has_received: true,
            awaiting: 0,
        });
        assert_eq!(seen.reported_health(), Health::Up);
    }
}
