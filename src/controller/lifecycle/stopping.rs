//! The stop of a controller: it stops being ready, hands over leadership, ends its sessions, closes the ports of
//! routers and operators, and stops and flushes Raft. The peer port and the HTTP port close last. Each step has a time
//! limit. With the default `drain_s`, all of them together take at most [`STOP_WITHIN`].
//!
//! The *closing* of the sessions ends each with a farewell, which tells its router to use another controller. The code
//! calls it `drain`, but it is not the drain for maintenance that an operator orders.

use std::time::Duration;

use super::RunningController;
use crate::cluster::serving::Stage;
use pilothouse_raft::ChangeError;

/// Longest stop, after which a service manager may kill the process. A longer `drain_s` is added to it.
pub const STOP_WITHIN: Duration = Duration::from_secs(8);
/// Longest wait for a successor: an election takes less.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(1_500);
/// Time for sessions to end after the last farewell: a little more than routers stay by themselves.
const LEAVE_WITHIN: Duration = Duration::from_millis(1_250);
/// Longest wait for Raft to stop and flush: Raft's own limit, and time for one sync of the log.
const RAFT_STOPS_WITHIN: Duration = Duration::from_millis(2_500);

impl RunningController {
    /// Stops within [`STOP_WITHIN`], plus the time by which `drain_s` exceeds its default.
    pub async fn stop(mut self) {
        self.stop_being_ready();
        self.hand_over().await;
        self.drain().await;
        self.close_ports().await;
        self.stop_raft().await;
        self.ports.stop_peers().await;
        tracing::info!("stopped");
    }

    fn stop_being_ready(&self) {
        self.controller.context.serving.advance(Stage::Stopping);
        tracing::info!("stopping: no longer ready");
    }

    async fn hand_over(&self) {
        // The empty set excludes no voter from becoming the successor. On a follower, the call fails with `NotLeader`.
        match tokio::time::timeout(HAND_OVER_WITHIN, self.controller.node.hand_over([].into())).await {
            Ok(Ok(to)) => tracing::info!(%to, "stopping: leadership handed over"),
            Ok(Err(ChangeError::NotLeader { .. } | ChangeError::NotRunning { .. } | ChangeError::NoSuccessor)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "stopping: leadership was not handed over"),
            Err(_) => tracing::warn!("stopping: leadership was not handed over in time"),
        }
    }

    async fn drain(&self) {
        // This sends the farewells, and returns the time over which the routers' moves are spread.
        let spread = self.controller.context.publisher.drain(self.drain);
        let emptied = tokio::time::timeout(spread + LEAVE_WITHIN, self.controller.context.publisher.emptied());
        // While the routers leave, the events are saved. A small state is also saved as a snapshot, from which it can
        // be salvaged if the log is damaged later.
        let saver = self.controller.event_saver();
        let saved = futures::future::join(saver.save(), self.controller.node.snapshot_if_small());
        let (emptied, _) = tokio::join!(emptied, tokio::time::timeout(LEAVE_WITHIN, saved));
        if emptied.is_err() {
            let sessions = self.controller.context.publisher.session_count();
            tracing::info!(sessions, "stopping: sessions did not end in time");
        }
        tracing::info!("stopping: sessions drained");
    }

    async fn close_ports(&mut self) {
        self.ports.stop_outside().await;
        tracing::info!("stopping: ports of routers and operators closed");
    }

    async fn stop_raft(&self) {
        self.controller.tasks.stop();
        // `rewrite` moves the entries of the audit trail to the file that older builds read too.
        let stopped = futures::future::join(self.controller.node.shutdown(), self.controller.audit.rewrite());
        if tokio::time::timeout(RAFT_STOPS_WITHIN, stopped).await.is_err() {
            tracing::warn!("stopping: Raft did not stop in time; what was acknowledged is on disk");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::ports::CLOSE_WITHIN;
    use crate::list_publisher::FAREWELL_SPREAD;
    use pilothouse_raft::RAFT_STOP_MS_MAX;
    use pilothouse_rpc::session::STAYS_AFTER_GOODBYE;

    #[test]
    fn the_longest_stop_is_within_its_time() {
        // The ports of routers and operators close first, the peer port at the end.
        let closing = CLOSE_WITHIN * 2;
        let longest = HAND_OVER_WITHIN + FAREWELL_SPREAD + LEAVE_WITHIN + closing + RAFT_STOPS_WITHIN;
        assert!(longest < STOP_WITHIN, "{longest:?}");
    }

    #[test]
    fn time_limits_exceed_the_steps_that_they_cover() {
        assert!(LEAVE_WITHIN > STAYS_AFTER_GOODBYE);
        let flush = Duration::from_millis(500);
        assert!(
            RAFT_STOPS_WITHIN >= Duration::from_millis(RAFT_STOP_MS_MAX) + flush,
            "the log is flushed after it"
        );
    }
}
