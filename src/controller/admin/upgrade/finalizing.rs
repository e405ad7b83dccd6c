//! Raises the feature level, on the leader. It waits until nothing blocks the upgrade, and compares every member's
//! state at one log position. Then it writes the level as a log entry, which is checked again when it is applied.
//!
//! A *blocker* is a reason against finalizing, such as a member that is down or runs an older build.
//!
//! Terms: finalize in `guide/concepts.md`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Upgrade;
use crate::cluster::leader::Origin;
use crate::events::audit::{Action, outcome};
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::upgrade::{Blocker, blockers, newest};
use pilothouse_proto::admin;
use pilothouse_rpc::errors::AdminError;

/// Longest wait until nothing blocks the upgrade, if the operator asked to wait.
const FINALIZE_WAIT_MAX: Duration = Duration::from_secs(600);
/// How often the blockers are checked meanwhile.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the operator is informed that the wait continues.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Pause between two comparisons of all states, if the operator asked to wait. Each comparison costs a log entry and a
/// hash on every member.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Sends progress to the operator. If the operator disconnects, the wait ends, because a level cannot be lowered again,
/// and must not rise unexpectedly later. A step that began after the wait is completed.
type Report = mpsc::Sender<Result<admin::UpgradeProgress, AdminError>>;

/// The audit entry for raising the level; `None` stands for the newest possible one.
pub(super) fn raise_action(level: Option<FeatureLevel>) -> Action {
    let to = level.map_or_else(|| "the newest".to_owned(), |level| level.to_string());
    Action::new(
        "finalize_upgrade",
        "cluster",
        format!("raise the feature level to {to}"),
    )
}

/// Whether another attempt may succeed. That holds if another change was running, and for every blocker except a state
/// that differs.
fn is_temporary(error: &AdminError) -> bool {
    match error {
        AdminError::ChangeInProgress => true,
        AdminError::UpgradeBlocked { blockers, .. } => blockers.iter().all(|blocker| !differs(blocker)),
        _ => false,
    }
}

fn differs(blocker: &Blocker) -> bool {
    matches!(blocker, Blocker::StateDiffers { .. })
}

/// Waits for `time`; fails if the operator disconnects meanwhile.
async fn pause(report: &Report, time: Duration) -> Result<(), AdminError> {
    match tokio::time::timeout(time, report.closed()).await {
        Err(_) => Ok(()),
        Ok(()) => Err(AdminError::StepFailed {
            step: "waiting until nothing blocks the upgrade".into(),
            reason: "the client disconnected; nothing was changed".into(),
        }),
    }
}

async fn send_progress(report: &Report, message: String) {
    tracing::info!("upgrade: {message}");
    let _ = report
        .send(Ok(admin::UpgradeProgress {
            message,
            ..Default::default()
        }))
        .await;
}

impl Upgrade {
    /// Raises the level at an operator's request. The caller has confirmed that this controller leads.
    pub(crate) async fn finalize(
        self: Arc<Self>,
        request: admin::FinalizeUpgradeRequest,
        origin: Origin,
        report: Report,
    ) {
        let raised = self.finalize_when_possible(request, &report).await;
        // After a failure, the audit entry names the requested level. A request for level 0 asks for the newest one.
        let level = raised.as_ref().ok().copied().or(FeatureLevel::new(request.level));
        self.audit.record(&origin, raise_action(level), outcome(&raised)).await;
        let end = match raised {
            Ok(level) => Ok(admin::UpgradeProgress {
                done: true,
                feature_level: level.get(),
                message: "done".into(),
            }),
            Err(error) => {
                tracing::warn!(%error, "could not raise the feature level");
                Err(error)
            }
        };
        let _ = report.send(end).await;
    }

    async fn finalize_when_possible(
        &self,
        request: admin::FinalizeUpgradeRequest,
        report: &Report,
    ) -> Result<FeatureLevel, AdminError> {
        let deadline = Instant::now() + FINALIZE_WAIT_MAX;
        loop {
            let level = self.await_possible(request, deadline, report).await?;
            let next = format!("comparing the state of every controller, then raising the feature level to {level}");
            send_progress(report, next).await;
            match self.raise_level(level).await {
                Err(error) if request.wait && is_temporary(&error) && Instant::now() < deadline => {
                    send_progress(report, format!("waiting: {error}")).await;
                    pause(report, COMPARE_EVERY).await?;
                }
                raised => return raised,
            }
        }
    }

    /// Returns the level to raise to, once nothing blocks it. A blocker is an error at once if the request does not ask
    /// to wait, or if a state differs. A member whose state has not been compared yet does not block here, because
    /// `raise_level` compares the states.
    async fn await_possible(
        &self,
        request: admin::FinalizeUpgradeRequest,
        deadline: Instant,
        report: &Report,
    ) -> Result<FeatureLevel, AdminError> {
        // This holds the blockers that were last sent to the operator, and the time of that message.
        let mut reported: Option<(Vec<Blocker>, Instant)> = None;
        loop {
            let seen = self.observations().await;
            let (level, mut blocking) = self.node().read(|state| {
                let level = FeatureLevel::new(request.level).unwrap_or_else(|| newest(state, &seen));
                if state.level >= Some(level) {
                    return (level, Vec::new());
                }
                (level, blockers(state, level, &seen))
            });
            blocking.retain(|blocker| !matches!(blocker, Blocker::NotCompared { .. }));
            let waits = request.wait && !blocking.iter().any(differs);
            if blocking.is_empty() {
                return Ok(level);
            }
            if !waits || Instant::now() >= deadline {
                return Err(AdminError::UpgradeBlocked {
                    level,
                    blockers: blocking,
                });
            }
            if reported
                .as_ref()
                .is_none_or(|(blockers, at)| *blockers != blocking || at.elapsed() >= REPORT_EVERY)
            {
                let blockers = blocking.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
                send_progress(report, format!("waiting: {blockers}")).await;
                reported = Some((blocking, Instant::now()));
            }
            if !self.node().status().leads() {
                return Err(AdminError::NoLeader);
            }
            pause(report, CHECK_EVERY).await?;
        }
    }

    /// Compares every member's state at one log position, and raises the level if all are equal. No member can be added
    /// or removed between the last check and the raise. The comparison itself blocks no other change, because a slow
    /// member can make it long. Repeating the call is safe.
    pub(super) async fn raise_level(&self, level: FeatureLevel) -> Result<FeatureLevel, AdminError> {
        if let Some(current) = self.node().read(|state| state.level)
            && current >= level
        {
            return Ok(current);
        }
        // This writes a log entry at which every member hashes its state. Such a hash is a checkpoint.
        let position = self
            .leader
            .with_lease(|| Box::pin(self.node().take_checkpoint()))
            .await?;
        // All members hash at the same time.
        let until = Instant::now() + pilothouse_raft::STATE_HASH_TIMEOUT;
        let Some(own) = self.node().checkpoint_at(position).await else {
            return Err(AdminError::StepFailed {
                step: "comparing the states".into(),
                reason: "this controller could not hash its own state in time".into(),
            });
        };
        let compared = self.observations_at(own, until).await;
        // The turn is the lock that keeps membership changes out until this function returns.
        let _turn = self.turns.take().await?;
        let seen = self.with_current_builds(compared).await;
        let blocking = self.node().read(|state| blockers(state, level, &seen));
        if !blocking.is_empty() {
            return Err(AdminError::UpgradeBlocked {
                level,
                blockers: blocking,
            });
        }
        match self.leader.propose(Change::Raise(level)).await? {
            (position, Outcome::Raised(level)) => {
                tracing::info!(
                    feature_level = level.get(),
                    index = position.index,
                    "raised the feature level"
                );
                Ok(level)
            }
            (_, Outcome::Refused(refusal)) => Err(refusal.into()),
            (_, outcome) => Err(AdminError::StepFailed {
                step: "raising the level".into(),
                reason: outcome.to_string(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::ids::ControllerId;

    #[test]
    fn retries_after_temporary_blockers_only() {
        let controller = ControllerId::new(2).unwrap();
        let blocked = |blockers| AdminError::UpgradeBlocked {
            level: FeatureLevel::THREE,
            blockers,
        };
        assert!(is_temporary(&AdminError::ChangeInProgress));
        assert!(is_temporary(&blocked(vec![
            Blocker::NotCompared { controller },
            Blocker::Down { controller }
        ])));
        assert!(!is_temporary(&blocked(vec![
            Blocker::NotCompared { controller },
            Blocker::StateDiffers { controller, index: 7 }
        ])));
        assert!(!is_temporary(&AdminError::NoLeader));
    }
}
