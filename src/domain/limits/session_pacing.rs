//! How often routers send heartbeats and how fast they reconnect, depending on a controller's number of sessions.
//!
//! With many sessions, heartbeats are less frequent, and routers that lost the controller reconnect at a rate that it
//! can serve.

/// Heartbeat interval for up to 1,000 sessions, in milliseconds. Each further session adds one millisecond.
pub const HEARTBEAT_MS_MIN: u32 = 1_000;
/// Longest heartbeat interval, in milliseconds.
pub const HEARTBEAT_MS_MAX: u32 = 10_000;
/// The heartbeats of many sessions are timed to arrive together, once in this many milliseconds.
const HEARTBEAT_ROUND_MS: u32 = 200;
/// The reconnects per second that a controller asks for. Each reconnect takes a core a millisecond, including the TLS
/// handshake and the registration. So two cores keep a third of their time for other work.
pub const RETURNING_PER_SECOND: u32 = 1_250;
/// Longest period over which reconnects are spread, in milliseconds.
pub const RECONNECT_SPREAD_MS_MAX: u32 = 10_000;
/// To how many sessions a busy controller sends a new list in one millisecond. An idle controller manages twice as
/// many. If this number is too high, the first acknowledgements delay the last lists.
const LISTS_PER_MS: u32 = 20;
/// Longest time that a router holds an acknowledgement back, in milliseconds.
pub const ACK_AFTER_MS_MAX: u32 = 500;

/// The heartbeat interval of each session, in milliseconds.
pub fn heartbeat_ms(sessions: usize) -> u32 {
    u32::try_from(sessions)
        .unwrap_or(u32::MAX)
        .clamp(HEARTBEAT_MS_MIN, HEARTBEAT_MS_MAX)
}

/// Returns the interval to announce in the answer to a heartbeat, in milliseconds. It is `interval_ms`, shortened by
/// less than 0.2 s so that the next heartbeat arrives together with about 200 others. Waking up costs a controller
/// several times as much as answering. The result is never shortened below [`HEARTBEAT_MS_MIN`].
pub fn aligned_heartbeat_ms(interval_ms: u32, now_ms: u64) -> u32 {
    if interval_ms < HEARTBEAT_MS_MIN + HEARTBEAT_ROUND_MS {
        return interval_ms;
    }
    let after_round = now_ms.wrapping_add(interval_ms.into()) % u64::from(HEARTBEAT_ROUND_MS);
    interval_ms - u32::try_from(after_round).unwrap_or(0)
}

/// The period over which routers spread their reconnects after they all lost this controller at once, in milliseconds.
pub fn reconnect_spread_ms(sessions: usize) -> u32 {
    let sessions = u32::try_from(sessions).unwrap_or(u32::MAX);
    (sessions.saturating_mul(1_000) / RETURNING_PER_SECOND).min(RECONNECT_SPREAD_MS_MAX)
}

/// How long routers hold back the acknowledgement of a new list, in milliseconds. They wait until the last router has
/// the list, because reading an acknowledgement costs a controller about as much as sending the list.
pub fn ack_after_ms(sessions: usize) -> u32 {
    (u32::try_from(sessions).unwrap_or(u32::MAX) / LISTS_PER_MS).min(ACK_AFTER_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_grow_with_the_number_of_sessions() {
        let paces =
            [0, 1_000, 5_000, 10_000, usize::MAX].map(|count| (heartbeat_ms(count), reconnect_spread_ms(count)));
        assert_eq!(
            paces,
            [
                (1_000, 0),
                (1_000, 800),
                (5_000, 4_000),
                (10_000, 8_000),
                (10_000, 10_000)
            ]
        );
        assert_eq!([19, 5_000, usize::MAX].map(ack_after_ms), [0, 250, 500]);
    }

    #[test]
    fn heartbeats_of_many_sessions_arrive_in_rounds() {
        let arrivals = [0, 1, 199, 200, 333].map(|now_ms| now_ms + u64::from(aligned_heartbeat_ms(10_000, now_ms)));
        assert_eq!(arrivals, [10_000, 10_000, 10_000, 10_200, 10_200]);
        let announced = [50, 1_000, 1_199, 1_200].map(|interval_ms| aligned_heartbeat_ms(interval_ms, 199));
        assert_eq!(announced, [50, 1_000, 1_199, 1_001]);
    }
}
