//! What a router reports about itself in a heartbeat.

use super::Context;
use super::connect::OpenSession;
use super::event_reporter::ReportedConditions;
use super::reach::reaches_no_other;
use pilothouse_proto::router::RouterHeartbeat;
use pilothouse_rpc::list_codec::held_to_wire;

/// Builds the heartbeat for a session. `reported` holds the conditions that this session has sent before. If the
/// router's conditions differ from those, the heartbeat carries them, and `reported` is updated.
pub(super) fn heartbeat(context: &Context, live: &OpenSession, reported: &mut ReportedConditions) -> RouterHeartbeat {
    let mut heartbeat = RouterHeartbeat {
        reached_controllers: context.registry.reached().map(|id| id.get()).collect(),
        reaches_no_other: reaches_no_other(context),
        ..RouterHeartbeat::default()
    };
    // Each of these statements takes a lock, and releases it before the next one.
    heartbeat.source = context.telemetry.status().borrow().source.as_str().to_owned();
    heartbeat.outputs = context.telemetry.outputs.borrow().clone();
    heartbeat.anchors = context.telemetry.upkeep.lock().anchors;
    if let Some(held) = &*context.lists.borrow() {
        heartbeat.held = Some(held_to_wire(held.held_version()));
        heartbeat.signers = held.signers.iter().map(|id| id.get()).collect();
    }
    if live.takes_events {
        heartbeat.conditions = context.event_reporter.conditions(reported);
    }
    heartbeat
}
