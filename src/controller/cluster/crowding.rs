//! Sends routers on to controllers with room. `domain::crowding` has the rules.

use std::time::Duration;

use super::all_sessions::Sessions;
use crate::list_publisher::send_away;
use crate::transport::connection_quotas::session_capacity;
use crate::transport::peers::count_request;
use pilothouse_domain::crowding::{Load, sent_on};
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::relay::SessionsResponse;
use pilothouse_rpc::session::STAYS_AFTER_GOODBYE;

/// Pause after a round without a move. At most half the room of a crowded controller fills meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the controller stops.
pub(crate) async fn follow(sessions: Sessions) {
    loop {
        let (mut moving, mut pause) = (None, CHECK_INTERVAL);
        for (to, count) in moves(&sessions).await {
            let moving = moving.get_or_insert_with(|| {
                let mut all = sessions.publisher.sessions();
                // Routers that could not move have returned with a new session. They come last.
                all.sort_by_key(|session| session.opened);
                all.into_iter()
            });
            let some: Vec<_> = moving.take(count as usize).collect();
            tracing::debug!(%to, sessions = some.len(), "sending routers on");
            pause = send_away(&some, Some(to)) + STAYS_AFTER_GOODBYE;
        }
        tokio::time::sleep(pause).await;
    }
}

async fn moves(sessions: &Sessions) -> Vec<(ControllerId, u64)> {
    let count = sessions.publisher.session_count() as u64;
    let load = |me| Load::new(me, sessions.config.zone.clone(), count, session_capacity());
    let Some(own) = sessions.serving.node().me().id.map(load).filter(Load::is_crowded) else {
        return Vec::new();
    };
    let answers = sessions.ask_members(count_request()).await;
    let others = answers.iter().filter_map(|(id, answer)| {
        // Without a priority it does not serve routers, or has a fault.
        let SessionsResponse {
            zone, count, capacity, ..
        } = answer.as_ref().filter(|one| one.priority.is_some())?;
        Some(Load::new(*id, zone.parse().ok(), *count, *capacity))
    });
    let is_one_down = answers.iter().any(|(_, answer)| answer.is_none());
    sent_on(&own, &others.collect::<Vec<_>>(), is_one_down)
}
