//! How many unacknowledged bytes may be in flight to a member.

/// The number of bytes that may be in flight to a member before it responds. It is what the link transmits in less than
/// a second, so that messages sent after them, such as keep-alives, are not delayed for long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    bytes: u64,
}

/// Smallest window. A link that needs more than `SLOW_MS` for it is too slow for a member.
pub const WINDOW_BYTES_MIN: u64 = 16 * 1024;
/// Largest window.
pub const WINDOW_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// The window grows after a response within this time, which is longer than the round trip to a distant member.
const QUICK_MS: u64 = 400;
/// The window shrinks after a slower response. This is well below the keep-alive timeouts of a connection.
const SLOW_MS: u64 = 800;

impl Window {
    /// For a link of unknown speed: half a second at 1 Mbit/s.
    pub const FIRST: Self = Self { bytes: 64 * 1024 };

    /// Size in bytes.
    pub const fn bytes(self) -> u64 {
        self.bytes
    }

    /// The next window, after a response that took `took_ms` while `under_way_bytes` were in flight.
    #[must_use]
    pub fn after(self, under_way_bytes: u64, took_ms: u64) -> Self {
        // A quick response to a few bytes does not show that the link can carry more.
        let used = under_way_bytes >= self.bytes / 2;
        let bytes = match took_ms {
            0..QUICK_MS if used => self.bytes.saturating_mul(2),
            0..=SLOW_MS => self.bytes,
            _ => self.bytes.min(under_way_bytes) / 2,
        };
        Self {
            bytes: bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many responses over a link with this rate and round trip, and the response time that it leads
    /// to.
    fn settled(bytes_per_second: u64, round_trip_ms: u64) -> (Window, u64) {
        let took_ms = |window: Window| round_trip_ms + window.bytes() * 1_000 / bytes_per_second;
        let window = (0..30).fold(Window::FIRST, |window, _| window.after(window.bytes(), took_ms(window)));
        (window, took_ms(window))
    }

    #[test]
    fn slow_link_is_never_filled_for_long() {
        for (bytes_per_second, round_trip_ms) in [(125_000, 0), (125_000, 300), (32_000, 100)] {
            let (window, took_ms) = settled(bytes_per_second, round_trip_ms);
            assert!(took_ms <= 2 * SLOW_MS, "{window:?} takes {took_ms} ms");
        }
    }

    #[test]
    fn fast_link_gets_the_largest_window() {
        assert_eq!(settled(100_000_000, 300).0.bytes(), 2 << 20);
    }

    #[test]
    fn small_messages_do_not_grow_the_window() {
        assert_eq!(Window::FIRST.after(300, 1), Window::FIRST);
    }

    #[test]
    fn window_doubles_stays_or_halves_with_the_response_time() {
        let after = |(kib, took_ms): (u64, u64)| Window::FIRST.after(kib * 1024, took_ms).bytes() / 1024;
        assert_eq!(
            [(32, 399), (31, 399), (64, 400), (64, 800), (64, 801), (1, 801)].map(after),
            [128, 64, 64, 64, 32, 16]
        );
    }
}
