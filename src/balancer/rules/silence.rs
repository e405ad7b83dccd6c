//! Decides when a forwarded connection is lost. For an idle connection, TCP keepalive decides that. The kernel sends no
//! keepalives while bytes are in flight, and [`Stall`] decides then.
//!
//! A connection is *stalled* while the server does not acknowledge its bytes. The forwarder then *traces* the fault: it
//! probes that server and the other servers with new connections. The result is a `Path`, which tells a lost host from
//! a break of the router's own link. `Retransmissions` and `Alternative` belong to a faster rule, by which a router
//! leaves a dead host after about a second (`balancer/forwarder/dead_host.rs`).

use std::time::Duration;

/// Longest pause before the first keepalive, so that a NAT sees packets.
const IDLE_S_MAX: u32 = 8;
/// At least this many keepalives may be lost, if the time limit allows one each second.
const KEEPALIVES: u32 = 10;
/// How long an address has to ignore probes until it counts as silent.
pub const TRACE_TIMEOUT: Duration = Duration::from_secs(7);
/// After this much silence, an address is probed. TCP repairs single losses sooner.
const TRACE_AFTER: Duration = Duration::from_secs(2);
/// A forwarder looks at its connections about once a second, so it has to decide this much before a deadline.
const MARGIN: Duration = Duration::from_secs(2);

/// How long a server may leave bytes unacknowledged. The kernel of a busy or frozen one still acknowledges them.
pub const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The kernel's attempts to send the oldest unacknowledged bytes of a connection again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retransmissions {
    /// How often the bytes have been sent again.
    pub count: u8,
    /// The pause before the next retransmission. Each retransmission has doubled it.
    pub timeout: Duration,
    pub since_last: Duration,
}

impl Retransmissions {
    /// The pause before the first retransmission, which is the longest round trip that the kernel expects.
    pub fn first_timeout(self) -> Duration {
        self.timeout / 2_u32.saturating_pow(self.count.into())
    }

    /// Whether the bytes have waited for [`ACKNOWLEDGEMENT_TIMEOUT`]. One loss is not enough, however slow the link is.
    pub fn are_overdue(self) -> bool {
        let earlier_pauses = self.timeout - self.first_timeout();
        self.count > 1 && earlier_pauses + self.since_last >= ACKNOWLEDGEMENT_TIMEOUT
    }
}

/// A router leaves a host that ignores its bytes only if a passing server connects. This says which servers count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alternative {
    /// Any other server that passes its check counts.
    Any,
    /// Only servers on other hosts than the router's count. Without a failing verdict, the fault may be the router's
    /// own link, and a connection within its host does not test that link.
    OnAnotherHost,
}

impl Alternative {
    /// Returns which servers count, or `None` if the router keeps its connections. `fails_check` is the verdict on the
    /// silent server, and `silence` is the time since it sent any bytes to the router. `is_patient` says that the
    /// operator has raised `lost_after_s`, so that connections outlast long breaks.
    pub fn needed(fails_check: bool, is_patient: bool, silence: Duration) -> Option<Self> {
        if silence < ACKNOWLEDGEMENT_TIMEOUT {
            None
        } else if fails_check {
            Some(Self::Any)
        } else {
            (!is_patient).then_some(Self::OnAnotherHost)
        }
    }
}

/// The options of TCP keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    pub idle: Duration,
    pub interval: Duration,
    pub count: u32,
}

impl Keepalive {
    /// Options that end a connection shortly before its peer has been silent for `limit`, which is 5 s or more.
    pub fn within(limit: Duration) -> Self {
        let limit_s = u32::try_from(limit.as_secs()).unwrap_or(u32::MAX);
        let idle_s = (limit_s / 3).min(IDLE_S_MAX);
        // The kernel's timers fire late.
        let rest_s = limit_s - idle_s - limit_s.div_ceil(16);
        let interval_s = (rest_s / KEEPALIVES).max(1);
        Self {
            idle: Duration::from_secs(idle_s.into()),
            interval: Duration::from_secs(interval_s.into()),
            count: rest_s / interval_s,
        }
    }
}

/// What probes have found out about the address of a stalled connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// The address's host answers.
    Open,
    /// The host is silent, and so are the other addresses. The fault may be the router's own link.
    Closed,
    /// The host is silent, while another address connects.
    HostLost,
}

/// What is known about a connection whose bytes are not acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stall {
    /// No probe has shown a fault.
    #[default]
    Unexplained,
    /// The probes reach no address at all.
    Outage,
    /// The outage is over, but the kernel's pauses between retransmissions have grown.
    Recovering,
    /// The connection cannot recover: its server's host is gone, or this host has lost the connection's address.
    Lost,
}

impl Stall {
    /// Whether to probe the address, after this time without a packet from it.
    pub fn needs_trace(silence: Duration) -> bool {
        silence >= TRACE_AFTER
    }

    /// Returns the next state, after the probes have found `path`. `silence` is the time since the connection's last
    /// packet from the server. `has_source` says that this host still has the connection's local IP address.
    #[must_use]
    pub fn traced(self, path: Path, silence: Duration, has_source: bool) -> Self {
        match path {
            Path::Open if !has_source => Self::Lost,
            Path::Open if self == Self::Outage => Self::Recovering,
            Path::Open => self,
            // The connection has heard from the host while the probes did not.
            _ if silence < TRACE_TIMEOUT => self,
            Path::Closed => Self::Outage,
            Path::HostLost => Self::Lost,
        }
    }

    /// Whether to reset the connection. `limit` is the forwarder's `lost_after_s`. A recovering connection gets half as
    /// long again, so that the kernel's next retransmission can arrive.
    pub fn is_lost(self, silence: Duration, limit: Duration) -> bool {
        match self {
            Self::Lost => true,
            Self::Recovering => silence + MARGIN >= limit + limit / 2,
            Self::Unexplained | Self::Outage => silence + MARGIN >= limit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_patient_router_needs_a_verdict_to_leave_a_silent_host() {
        for (fails_check, is_patient, silence_ms, expected) in [
            (true, false, 999, None),
            (true, true, 1_000, Some(Alternative::Any)),
            (false, false, 1_000, Some(Alternative::OnAnotherHost)),
            (false, true, 9_000, None),
        ] {
            assert_eq!(
                Alternative::needed(fails_check, is_patient, Duration::from_millis(silence_ms)),
                expected
            );
        }
    }

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn bytes_are_overdue_a_second_after_they_were_sent() {
        for (count, timeout_ms, since_last_ms, expected) in [
            (0, 200, 60_000, false),
            (1, 6_000, 5_000, false),
            (2, 800, 399, false),
            (2, 800, 400, true),
            (3, 1_600, 0, true),
            (u8::MAX, 120_000, 0, true),
        ] {
            let sent = Retransmissions {
                count,
                timeout: Duration::from_millis(timeout_ms),
                since_last: Duration::from_millis(since_last_ms),
            };
            assert_eq!(sent.are_overdue(), expected, "{sent:?}");
        }
    }

    #[test]
    fn keepalive_ends_shortly_before_each_limit() {
        let usual = Keepalive::within(seconds(30));
        assert_eq!((usual.idle, usual.interval, usual.count), (seconds(8), seconds(2), 10));
        for limit in (5..=3_600).map(seconds) {
            let Keepalive { idle, interval, count } = Keepalive::within(limit);
            assert!((limit * 4 / 5..limit).contains(&(idle + interval * count)), "{limit:?}");
            assert!((seconds(1)..=seconds(8)).contains(&idle) && (1..=127).contains(&count));
        }
    }

    #[test]
    fn stalled_connection_ends_early_only_for_a_lost_host_or_source() {
        use Path::{Closed, HostLost, Open};
        let lost_after_s = |paths: &[Path], silence_s, has_source| {
            let trace = |stall: Stall, path: &Path| stall.traced(*path, seconds(silence_s), has_source);
            let stall = paths.iter().fold(Stall::default(), trace);
            (0..).find(|after_s| stall.is_lost(seconds(*after_s), seconds(30)))
        };
        assert_eq!(lost_after_s(&[], 7, true), Some(28));
        assert_eq!(lost_after_s(&[HostLost], 7, true), Some(0));
        assert_eq!(lost_after_s(&[HostLost], 6, true), Some(28), "only the queue is full");
        assert_eq!(lost_after_s(&[Open], 2, false), Some(0), "the edge has another address");
        assert_eq!(lost_after_s(&[Closed], 7, false), Some(28), "the address may return");
        assert_eq!(lost_after_s(&[Open, Open], 7, true), Some(28), "a NAT has forgotten it");
        assert_eq!(lost_after_s(&[Closed, Open, Open], 7, true), Some(43));
        assert!(Stall::needs_trace(seconds(2)) && !Stall::needs_trace(seconds(1)));
    }
}
