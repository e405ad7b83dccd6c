//! Waits until a learner has caught up with the leader's log, and reports its progress. It runs on the leader, if the
//! operator has asked to wait. Setting `turn` to `None` releases the turn.
//!
//! Terms: turn in `controller/admin/membership/turns.rs`.

use super::{MembershipChange, Turn};
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::maintenance::membership;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::{CAUGHT_UP_LAG_ENTRIES_MAX, Refusal};
use pilothouse_rpc::errors::AdminError;
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for a learner that makes no progress, if the operator asked to wait until it has caught up.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(60);
/// How often progress is checked while waiting.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// How often the operator is informed that the wait continues.
const REPORT_EVERY: Duration = Duration::from_secs(2);

impl MembershipChange<'_> {
    /// Waits until these learners have caught up, and then takes the turn again. It waits without the turn, so that a
    /// dead learner blocks no other change.
    pub(super) async fn await_learners(&self, ids: &[ControllerId], turn: &mut Option<Turn>) -> Result<(), AdminError> {
        for id in ids {
            *turn = None;
            self.await_caught_up(*id).await?;
        }
        let deadline = Instant::now() + CATCH_UP_WITHIN;
        while turn.is_none() {
            match self.changes.turns.take().await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(CHECK_EVERY).await,
                taken => *turn = Some(taken?),
            }
        }
        Ok(())
    }

    /// Waits until the member responds to the leader and lags by no more than a promotion allows.
    pub(super) async fn await_caught_up(&self, id: ControllerId) -> Result<(), AdminError> {
        let mut deadline = Instant::now() + CATCH_UP_WITHIN;
        let mut last_progress = (None, None);
        let mut report_at = Instant::now();
        loop {
            let raft = self.node().status();
            if !raft.leads() {
                return Err(AdminError::NoLeader);
            }
            let lag = raft
                .lag_entries(id)
                .filter(|_| raft.live(LIVE_WITHIN).any(|live| live == id));
            if lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG_ENTRIES_MAX) {
                return Ok(());
            }
            if self.node().read(membership).member(id).is_none() {
                return Err(Refusal::NotAMember { id }.into());
            }
            // A learner makes progress by storing entries, or by receiving the bytes of a snapshot, which is the
            // transfer.
            let transfer = self.node().links().transfers().to(id);
            let matched = raft
                .members
                .get(&id)
                .and_then(|progress| progress.matched)
                .map(|matched| matched.index);
            let progress = (matched, transfer.map(|transfer| transfer.received_bytes));
            if progress != last_progress {
                // Any progress starts the wait again.
                deadline = Instant::now() + CATCH_UP_WITHIN;
                last_progress = progress;
            }
            if Instant::now() >= deadline {
                return Err(Refusal::NotCaughtUp { id, lag_entries: lag }.into());
            }
            if Instant::now() >= report_at {
                let lag = lag.map_or_else(
                    || "has not responded yet".into(),
                    |lag| format!("lags by {lag} entries"),
                );
                let state = transfer.map_or(lag, |transfer| transfer.to_string());
                self.reporter
                    .report(format!("waiting for controller {id} to catch up: it {state}"))
                    .await;
                report_at = Instant::now() + REPORT_EVERY;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

/// The error for a learner that was added but did not catch up. The learner stays a member.
pub(super) fn added_but_behind(id: ControllerId, why: AdminError) -> AdminError {
    match why {
        AdminError::Refused(why @ Refusal::NotCaughtUp { .. }) => AdminError::StepFailed {
            step: format!("controller {id} was added; waiting until it has caught up"),
            reason: format!("no progress for {} s ({why})", CATCH_UP_WITHIN.as_secs()),
        },
        why => why,
    }
}
