//! What the dashboard shows of the cluster and of the fleet, and the list of problems that follows from both.
//!
//! A *count* is one summary of all routers, together with the report on what blocks an upgrade.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::{Request, Status};

use crate::admin::service::AdminService;
use pilothouse_domain::ids::ClusterId;
use pilothouse_ops::events::Severity;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::admin_server::Admin as _;
use pilothouse_proto::admin::{RouterFilter, StatusRequest, StatusResponse, UpgradeRequest, UpgradeResponse};
use pilothouse_rpc::problems;
use pilothouse_rpc::problems::routers::Fleet;

/// Problems are listed from a count of the routers that is at most this old. An open page renews the count much sooner.
const COUNT_AGE_MAX: Duration = Duration::from_secs(30);

/// Clones share the last count of the routers, which costs too much to repeat for each status of the cluster.
#[derive(Clone)]
pub(super) struct Reports {
    admin: AdminService,
    last: Arc<Mutex<Option<Arc<Count>>>>,
}

struct Count {
    at: Instant,
    fleet: Result<Fleet, Status>,
    upgrade: Result<UpgradeResponse, Status>,
}

impl Reports {
    pub(super) fn new(admin: AdminService) -> Self {
        Self {
            admin,
            last: Arc::default(),
        }
    }

    pub(super) async fn cluster(self) -> Result<Value, Status> {
        Ok(self.describe(&self.status().await?))
    }

    pub(super) async fn cluster_with_problems(self) -> Result<Value, Status> {
        let last = self.last.lock().clone();
        let count = match last {
            Some(count) if count.at.elapsed() <= COUNT_AGE_MAX => count,
            _ => self.count().await,
        };
        let status = self.status().await?;
        let mut findings = problems::list(&status, count.upgrade.as_ref().ok(), count.fleet.as_ref().ok());
        findings.retain(|finding| finding.severity != Severity::Info);
        findings.sort_by_key(|finding| Reverse(finding.severity));
        let mut described = self.describe(&status);
        described["problems"] = json!(findings);
        Ok(described)
    }

    /// Counts the routers anew, which also renews the count that `cluster_with_problems` uses.
    pub(super) async fn fleet(self) -> Result<Value, Status> {
        let count = self.count().await;
        let fleet = count.fleet.as_ref().map_err(Status::clone)?;
        let upgrade = count.upgrade.as_ref().map_err(Status::clone)?;
        let blockers: Vec<_> = upgrade.blockers.iter().map(|blocker| &blocker.message).collect();
        let upgrade = json!({ "feature_level": upgrade.feature_level, "target": upgrade.target, "blockers": blockers });
        Ok(json!({ "routers": fleet.summary, "upgrade": upgrade }))
    }

    async fn status(&self) -> Result<StatusResponse, Status> {
        Ok(self.admin.status(Request::new(StatusRequest {})).await?.into_inner())
    }

    fn describe(&self, status: &StatusResponse) -> Value {
        let id = ClusterId::from_slice(&status.cluster_id);
        json!({ "id": id, "status": status, "lists": self.admin.context.publisher.history() })
    }

    /// Counts the routers, and stores the result in `last`.
    async fn count(&self) -> Arc<Count> {
        let upgrade = self.admin.upgrade(Request::new(UpgradeRequest::default()));
        let (fleet, upgrade) = tokio::join!(self.routers(), upgrade);
        let count = Arc::new(Count {
            at: Instant::now(),
            fleet,
            upgrade: upgrade.map(tonic::Response::into_inner),
        });
        *self.last.lock() = Some(count.clone());
        count
    }

    async fn routers(&self) -> Result<Fleet, Status> {
        let summary = self
            .admin
            .summarize_routers(Request::new(RouterFilter::default()))
            .await?
            .into_inner();
        // The summary has no texts of problems, so one router with each of the most common conditions is fetched as an
        // example. A failed request only leaves its example out.
        let questions = problems::routers::questions(&summary).into_iter();
        let answers = join_all(questions.map(|question| self.admin.list_routers(Request::new(question)))).await;
        let examples = answers
            .into_iter()
            .flatten()
            .flat_map(|answer| answer.into_inner().routers)
            .collect();
        Ok(Fleet { summary, examples })
    }
}
