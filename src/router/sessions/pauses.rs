//! How long a router pauses before it searches for a session again. Nothing here reads a clock or waits.

use std::time::Duration;

use super::timing::Timing;
use pilothouse_domain::retry;
use pilothouse_domain::session_pacing::RECONNECT_SPREAD_MS_MAX;

/// Why a router has to search again.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setback {
    /// The search has found no controller. `requested` is the pause that the controllers' refusals call for.
    NoController { requested: Duration },
    /// A twin has ended the session.
    Superseded,
    /// The session has ended otherwise. `retry_after` is the pause that its controller has asked for.
    SessionOver { retry_after: Duration },
}

/// A pause, and the events that may end it early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) length: Duration,
    /// New candidates end the pause, but not before this time, so that frequent changes cannot cause a busy loop.
    pub(super) before_new_candidates: Duration,
    /// A client that waits for a primary ends the pause, but not before this time. It is `None` unless a search
    /// has failed. After a failed search, a new certificate also ends the pause.
    pub(super) before_waiting_client: Option<Duration>,
}

/// Counts the setbacks since the last stable session. Each one lengthens the next pause.
#[derive(Debug)]
pub(super) struct Pauses {
    timing: Timing,
    setbacks: u32,
    /// Those of the setbacks that a twin has caused.
    superseded: u32,
}

impl Pauses {
    pub(super) const fn new(timing: Timing) -> Self {
        Self {
            timing,
            setbacks: 0,
            superseded: 0,
        }
    }

    pub(super) const fn setbacks(&self) -> u32 {
        self.setbacks
    }

    /// Notes the duration of a session. After a stable one, the pauses are short again.
    pub(super) fn session_lasted(&mut self, duration: Duration) {
        if duration >= self.timing.stable {
            *self = Self::new(self.timing);
        }
    }

    /// Notes that a client has cut the last pause short. Such an extra search does not lengthen the next pause.
    pub(super) const fn cut_short_by_client(&mut self) {
        self.setbacks = self.setbacks.saturating_sub(1);
    }

    /// Counts the setback, and returns its pause. The caller draws `random` uniformly from all of `u32`.
    pub(super) fn after(&mut self, setback: Setback, random: u32) -> Pause {
        let mut pause = Pause {
            length: retry::delay(self.timing.retry, self.setbacks, random),
            before_new_candidates: self.timing.retry.base / 4,
            before_waiting_client: None,
        };
        match setback {
            Setback::NoController { requested } => {
                pause.length = pause.length.max(requested);
                pause.before_waiting_client = Some(requested);
            }
            Setback::Superseded => {
                pause.length = retry::delay(self.timing.superseded, self.superseded, random);
                self.superseded = self.superseded.saturating_add(1);
            }
            Setback::SessionOver { retry_after } => {
                pause.length = pause.length.max(retry_after);
                // A new list reaches all routers at once, and must not undo their spread.
                let spread = retry_after.min(Duration::from_millis(RECONNECT_SPREAD_MS_MAX.into()));
                pause.before_new_candidates = pause.before_new_candidates.max(spread);
            }
        }
        pause.length = pause.length.min(self.timing.pause_max());
        self.setbacks = self.setbacks.saturating_add(1);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::retry::Backoff;

    const TIMING: Timing = Timing {
        retry: Backoff {
            base: Duration::from_millis(400),
            cap: Duration::from_millis(3_000),
        },
        superseded: Backoff {
            base: Duration::from_millis(2_000),
            cap: Duration::from_millis(30_000),
        },
        stable: Duration::from_secs(10),
        retry_after_max: Duration::from_secs(60),
        ..Timing::DEFAULT
    };
    const SPREAD_MS: u64 = RECONNECT_SPREAD_MS_MAX as u64;

    /// What has happened, the longest pause that follows, and from when new candidates or a client end that pause. The
    /// numbers are milliseconds.
    const CASES: [(&str, u64, u64, Option<u64>); 15] = [
        ("failed=0", 400, 100, Some(0)),
        ("failed=0 failed=0 failed=0", 1_600, 100, Some(0)),
        ("failed=0 failed=0 failed=0 failed=0 failed=0", 3_000, 100, Some(0)),
        ("failed=5000", 5_000, 100, Some(5_000)),
        ("failed=0 client failed=0 client failed=0", 400, 100, Some(0)),
        ("over=0", 400, 100, None),
        ("over=700", 700, 700, None),
        ("over=900000", 60_000, SPREAD_MS, None),
        ("failed=0 lasted=9999 over=0", 800, 100, None),
        ("failed=0 lasted=10000 over=0", 400, 100, None),
        ("failed=0 failed=0 twin", 2_000, 100, None),
        ("twin twin", 4_000, 100, None),
        ("twin failed=0 twin", 4_000, 100, None),
        ("twin twin over=0", 1_600, 100, None),
        ("twin twin lasted=10000 twin", 2_000, 100, None),
    ];

    fn last_pause(steps: &str, random: u32) -> Option<Pause> {
        let mut pauses = Pauses::new(TIMING);
        let mut last = None;
        for step in steps.split(' ') {
            let (name, ms) = step.split_once('=').unwrap_or((step, "0"));
            let time = Duration::from_millis(ms.parse().unwrap());
            match name {
                "failed" => last = Some(pauses.after(Setback::NoController { requested: time }, random)),
                "over" => last = Some(pauses.after(Setback::SessionOver { retry_after: time }, random)),
                "twin" => last = Some(pauses.after(Setback::Superseded, random)),
                "lasted" => pauses.session_lasted(time),
                "client" => pauses.cut_short_by_client(),
                _ => panic!("unknown step {step}"),
            }
        }
        last
    }

    #[test]
    fn each_history_has_its_pause() {
        for (steps, length_ms, candidates_ms, client_ms) in CASES {
            let expected = Pause {
                length: Duration::from_millis(length_ms),
                before_new_candidates: Duration::from_millis(candidates_ms),
                before_waiting_client: client_ms.map(Duration::from_millis),
            };
            assert_eq!(last_pause(steps, u32::MAX), Some(expected), "{steps}");
        }
    }

    #[test]
    fn lowest_draw_keeps_the_pause_that_a_controller_asks_for() {
        for (steps, length_ms) in [
            ("failed=0", 100),
            ("failed=5000", 5_000),
            ("over=700", 700),
            ("twin", 500),
        ] {
            assert_eq!(last_pause(steps, 0).unwrap().length.as_millis(), length_ms, "{steps}");
        }
    }
}
