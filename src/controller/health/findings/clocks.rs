//! Finds clocks of members that are off, and a replicated time that is ahead of all clocks.

use pilothouse_ops::events::Event;
use pilothouse_raft::Node;

/// Problems with time. Only a leader knows all clocks, and only its time is replicated.
pub(super) fn look(node: &Node) -> Vec<Event> {
    let clocks = node.clocks();
    let Some(own_id) = node.me().id else {
        return Vec::new();
    };
    if !node.status().leads() {
        return Vec::new();
    }
    let off = clocks
        .skewed(own_id)
        .into_iter()
        .map(|(controller, by_s)| Event::ClockOff { controller, by_s });
    let ahead = clocks
        .ahead_s(node.read(|state| state.time_ms))
        .map(|by_s| Event::TimeAhead { by_s });
    off.chain(ahead).collect()
}
