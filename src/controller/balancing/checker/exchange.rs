//! Exchanges the results of health checks with another controller. The response has the other's results, so one working
//! direction is enough. A cluster without checks sends nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Checker;
use crate::transport::peers;
use pilothouse_balancer_checks::wire;
use pilothouse_balancer_rules::checks::REPORT_LASTS_MS;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::spread;
use pilothouse_proto::relay::CheckReport;
use pilothouse_raft::Node;

/// Time after which an unchanged report is sent again. Up to a quarter is added.
const REPORT_INTERVAL: Duration = Duration::from_millis(800);
/// Shortest time between two reports.
const REPORT_PAUSE: Duration = Duration::from_millis(20);
/// A request can overtake a response, so a report with a lower sequence number is ignored. If the number is behind by
/// this much or more, the report is from another start of its sender, and counts.
const OVERTAKEN_MAX: u64 = 1_000;

impl Checker {
    /// Takes a member's report, and returns this controller's.
    pub(crate) fn exchange(&self, from: ControllerId, report: &CheckReport) -> Result<CheckReport, Status> {
        self.receive(from, report);
        // The report with the number 0 is the empty one from the start. It would say that this controller has no
        // checks.
        let report = self.report.borrow().clone();
        if report.sequence == 0 {
            return Err(Status::unavailable("this controller has no list yet"));
        }
        Ok(report)
    }

    fn receive(&self, from: ControllerId, report: &CheckReport) {
        let mut sequences = self.sequences.lock();
        // This is 0 for a first or repeated report, and wraps to a huge number for a newer one.
        let behind = sequences
            .get(&from)
            .map_or(0, |last| last.wrapping_sub(report.sequence));
        let was_overtaken = (1..OVERTAKEN_MAX).contains(&behind);
        if !was_overtaken {
            sequences.insert(from, report.sequence);
            self.aggregator
                .lock()
                .receive(from, wire::report(report), self.now_ms());
            self.news.notify_one();
        }
    }

    /// Sends this controller's reports to a member, and takes the member's in return, until the task is ended.
    pub(super) async fn report_to(self: Arc<Self>, node: Node, to: ControllerId) {
        let mut is_needed = self.is_needed.subscribe();
        let mut reports = self.report.subscribe();
        // The loop pauses here while the other members do not need this controller's report: see `Deciding::decide`.
        while is_needed.wait_for(|is_needed| *is_needed).await.is_ok() {
            let own = reports.borrow_and_update().clone();
            match peers::ask(&node, to, own, Duration::from_millis(REPORT_LASTS_MS)).await {
                Ok(theirs) => self.receive(to, &theirs),
                Err(status) => tracing::debug!(%to, error = status.message(), "cannot send the results of checks"),
            }
            sleep(REPORT_PAUSE).await;
            let _ = timeout(
                REPORT_INTERVAL + spread(REPORT_INTERVAL / 4, node.random()),
                reports.changed(),
            )
            .await;
        }
    }
}
