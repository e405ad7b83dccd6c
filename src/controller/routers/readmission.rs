//! Decides when a superseded router gets its id back, which is once the twin that superseded it has gone.
//!
//! The readmitted router's registration is refused as stale, so it draws a new boot id and registers again. Routers have
//! always done that, so this needs nothing new from them. For the same reason, a router whose twin still runs must not
//! learn that its registration is stale.

use std::time::Duration;

use super::duplicate_sessions::is_superseded;
use crate::cluster::context::ControllerContext;
use pilothouse_domain::ids::{BootId, RouterId};
use pilothouse_domain::timing::millis;
use pilothouse_proto::relay::{SessionsRequest, SessionsResponse};
use pilothouse_rpc::session::LiveSession;

/// Asks all controllers whether they have heard another process of this router within `gone_after`.
pub(super) async fn may_return(context: &ControllerContext, session: &LiveSession, gone_after: Duration) -> bool {
    let node = context.serving.node();
    // A controller that is cut off does not see the twin's sessions.
    if context.serving.leader().leader.is_none() {
        return false;
    }
    let gone_after_ms = millis(gone_after);
    // The later start may have registered, and not have opened a session yet.
    let registered_ms = node.read(|state| Some(state.routers.get(&session.router)?.history.updated_ms));
    if registered_ms.is_some_and(|at_ms| node.clock_ms().abs_diff(at_ms) < gone_after_ms) {
        return false;
    }
    let boot = session.boot.map(|boot| boot.to_bytes()).unwrap_or_default();
    let answers = context.ask_all(request_about(&session.router)).await;
    answers.iter().all(|(member, answer)| match answer {
        Some(answer) => rules_out_a_twin(answer, &boot, gone_after_ms),
        // A twin whose only controller has just failed needs time to notice that, and to find another.
        None => node.silence_of(*member).is_none_or(|silence| silence >= 2 * gone_after),
    })
}

/// Whether this start of a router is superseded, and a controller has heard another start within `gone_after`.
pub(super) async fn has_live_twin(
    context: &ControllerContext,
    router: &RouterId,
    boot: BootId,
    gone_after: Duration,
) -> bool {
    if !context.serving.node().read(|state| is_superseded(state, router, boot)) {
        return false;
    }
    let answers = context.ask_all(request_about(router)).await;
    let mut answers = answers.values().flatten();
    answers.any(|answer| has_heard_a_twin(answer, &boot.to_bytes(), millis(gone_after)))
}

fn request_about(router: &RouterId) -> SessionsRequest {
    SessionsRequest {
        only: router.to_string(),
        ..SessionsRequest::default()
    }
}

/// Whether a controller's answer shows that it has heard no other start than `boot` for `within_ms`.
fn rules_out_a_twin(answer: &SessionsResponse, boot: &[u8], within_ms: u64) -> bool {
    let has_just_started = answer.remembers_ms.is_some_and(|ms| ms < within_ms);
    !has_just_started && !has_heard_a_twin(answer, boot, within_ms)
}

fn has_heard_a_twin(answer: &SessionsResponse, boot: &[u8], within_ms: u64) -> bool {
    let mut sessions = answer.sessions.iter().chain(&answer.ended);
    sessions.any(|session| session.boot_id != boot && session.last_heard_ms < within_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_proto::relay;

    #[test]
    fn only_a_long_silence_of_other_starts_rules_a_twin_out() {
        let (own, twin, unknown): (&[u8], &[u8], &[u8]) = (&[1], &[2], &[]);
        for (boot_id, last_heard_ms, remembers_ms, expected) in [
            (twin, 14_999, Some(60_000), false),
            (twin, 15_000, Some(60_000), true),
            (own, 0, Some(60_000), true),
            (unknown, 0, Some(60_000), false),
            (own, 0, Some(14_999), false),
            (twin, 15_000, None, true),
        ] {
            let sessions = vec![relay::LiveSession {
                boot_id: boot_id.to_vec(),
                last_heard_ms,
                ..relay::LiveSession::default()
            }];
            for (sessions, ended) in [(sessions.clone(), Vec::new()), (Vec::new(), sessions)] {
                let answer = SessionsResponse {
                    sessions,
                    ended,
                    remembers_ms,
                    ..SessionsResponse::default()
                };
                assert_eq!(rules_out_a_twin(&answer, own, 15_000), expected, "{answer:?}");
            }
        }
    }
}
