//! The audit trail. The controller that decides an operator's change records it, with its outcome, on its own disk. The
//! response waits for that write, for at most `WRITTEN_WITHIN`.
//!
//! `Audit::record` adds an entry to the `EventFeed` in memory. The task `Audit::write_entries` copies the entries from
//! there to the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::feed::EventFeed;
use super::store::AuditFiles;
use crate::cluster::leader::Origin;
use crate::cluster::serving::own_source;
use crate::transport::tasks::Tasks;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Request;
use pilothouse_domain::rate_limit::{Bucket, Rate};
use pilothouse_domain::timing::millis;
use pilothouse_ops::blocking;
use pilothouse_ops::events::{AUDIT, EventRecord, Phase, Section, Severity, since_1970};
use pilothouse_raft::Node;
use pilothouse_rpc::convert::change::RequestedChange;
use pilothouse_rpc::errors::AdminError;

/// Longest time that a response waits for the disk. If the write is lost, the process's log still has the entry.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);
/// How often entries are appended. Those that arrive meanwhile are written together.
const WRITES: Rate = Rate {
    burst: 16,
    every_ms: 20,
};
/// Time after which appended entries move to the file with all entries.
const REWRITE_AFTER: Duration = Duration::from_secs(5);

/// What an operator asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Action {
    /// Stable name. Names may be added, but not changed.
    pub(crate) name: &'static str,
    /// The controller, router or other object that the action concerns.
    pub(crate) subject: String,
    /// Description, as it follows "asked to".
    pub(crate) words: String,
}

impl Action {
    pub(crate) fn new(name: &'static str, subject: impl ToString, words: impl Into<String>) -> Self {
        Self {
            name,
            subject: subject.to_string(),
            words: words.into(),
        }
    }

    pub(crate) fn of(asked: &RequestedChange) -> Self {
        match asked {
            RequestedChange::Add { peer } => Self::new("add_controller", peer, format!("add the controller at {peer}")),
            RequestedChange::Change(request) => match request {
                Request::Add(member) => Self::about_controller("add_controller", member.id, "add"),
                Request::Promote(id) => Self::about_controller("promote_controller", *id, "promote"),
                Request::PromoteAll(first, others) => {
                    let others: String = others.iter().map(|id| format!(", {id}")).collect();
                    Self::new(
                        "promote_controller",
                        format!("controller {first}"),
                        format!("promote controllers {first}{others}"),
                    )
                }
                Request::Demote(id) => Self::about_controller("demote_controller", *id, "demote"),
                Request::Remove(id) => Self::about_controller("remove_controller", *id, "remove"),
                Request::SetZone(id, _) => Self::about_controller("set_zone", *id, "change the zone of"),
                Request::SetServices(_) => Self::new("set_services", "cluster", "change the services"),
                Request::SwapAddresses(pair) => {
                    Self::about_controller("readdress_controller", pair[0].id, "change the addresses of")
                }
                Request::Readdress { id, .. } => {
                    Self::about_controller("readdress_controller", *id, "change the addresses of")
                }
            },
        }
    }

    fn about_controller(name: &'static str, id: ControllerId, verb: &str) -> Self {
        Self::new(name, format!("controller {id}"), format!("{verb} controller {id}"))
    }
}

/// Writes the audit trail of this controller. Clones share it.
#[derive(Clone)]
pub(crate) struct Audit {
    node: Node,
    feed: Arc<EventFeed>,
    tasks: Tasks,
    entries: Arc<Entries>,
}

/// Entries on their way to the disk.
#[derive(Debug)]
struct Entries {
    files: Mutex<AuditFiles>,
    /// Identifies the entries of this start of the process, together with their numbers.
    instance: u64,
    /// The number of the next entry.
    numbers: AtomicU64,
    /// How many entries this process has added to the feed.
    kept: watch::Sender<u64>,
    /// For how many of those entries a write has ended, even if it has failed.
    written: watch::Sender<u64>,
}

impl Audit {
    pub(crate) fn new(node: Node, feed: Arc<EventFeed>, tasks: Tasks, files: AuditFiles) -> Self {
        let entries = Entries {
            files: Mutex::new(files),
            instance: rand::random(),
            numbers: AtomicU64::new(1),
            kept: watch::Sender::new(0),
            written: watch::Sender::new(0),
        };
        Self {
            node,
            feed,
            tasks,
            entries: Arc::new(entries),
        }
    }

    /// Writes entries until the controller stops. Each entry is appended at once, and a few seconds later all of them
    /// are rewritten into one file.
    pub(crate) async fn write_entries(self) {
        let mut kept = self.entries.kept.subscribe();
        // Entries may have been kept before this task began.
        kept.mark_changed();
        let mut writes = Bucket::default();
        let began = Instant::now();
        while kept.changed().await.is_ok() {
            let rewrite_at = Instant::now() + REWRITE_AFTER;
            // The outer loop has consumed the change. Marking it again lets the inner loop append the entry at once.
            kept.mark_changed();
            while Instant::now() < rewrite_at && timeout_at(rewrite_at, kept.changed()).await.is_ok() {
                while let Err(too_soon) = writes.take(WRITES, millis(began.elapsed())) {
                    sleep(Duration::from_millis(too_soon.retry_after_ms)).await;
                }
                let until = *kept.borrow_and_update();
                // Responses stop waiting even if the write fails. The next write then contains their entries.
                self.write(AuditFiles::append).await;
                self.entries.written.send_replace(until);
            }
            // After a failed rewrite, another round starts even without a new entry.
            if !self.rewrite().await {
                kept.mark_changed();
            }
        }
    }

    /// Moves all entries to the file that every build reads, and returns whether it could.
    pub(crate) async fn rewrite(&self) -> bool {
        self.write(AuditFiles::rewrite).await
    }

    async fn write(&self, write: fn(&mut AuditFiles, &EventFeed, Option<ControllerId>) -> bool) -> bool {
        let entries = self.entries.clone();
        let feed = self.feed.clone();
        let me = self.node.me().id;
        blocking(move || write(&mut entries.files.lock(), &feed, me)).await
    }

    /// Records an operator's action with its outcome. Returns once the write of the entry has ended, or after
    /// `WRITTEN_WITHIN`.
    pub(crate) async fn record(&self, origin: &Origin, action: Action, outcome: String) {
        let message = format!("{} asked to {}: {outcome}", origin.operator, action.words);
        self.record_as(message, origin, action, outcome).await;
    }

    /// As [`Self::record`], with a message of its own for an action that no operator has asked for.
    pub(crate) async fn record_as(&self, message: String, origin: &Origin, action: Action, outcome: String) {
        // `through` is the controller that received the request from the operator.
        let through = origin
            .through
            .or(self.node.me().id)
            .map_or_else(String::new, |id| id.to_string());
        let Origin { operator, caller, .. } = origin;
        let Action { name, subject, words } = action;
        tracing::info!(
            action = name,
            operator,
            through,
            caller,
            outcome,
            "audit: {operator} asked to {words}"
        );
        let facts = [
            ("action", name),
            ("operator", operator),
            ("through", &through),
            ("outcome", &outcome),
            ("caller", caller),
        ];
        let record = EventRecord {
            instance: self.entries.instance,
            number: self.entries.numbers.fetch_add(1, Ordering::Relaxed),
            at: since_1970(),
            phase: Phase::Occurred,
            severity: Severity::Info,
            code: AUDIT.to_owned(),
            source: own_source(&self.node),
            subject,
            message,
            hint: String::new(),
            facts: facts.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        };
        self.feed.keep(Section::Audit, record.bounded());
        // Raising the count wakes `write_entries`. This entry is covered once `written` has reached the new count.
        let mut until = 0;
        self.entries.kept.send_modify(|kept| {
            *kept += 1;
            until = *kept;
        });
        let mut written = self.entries.written.subscribe();
        let written = written.wait_for(|written| *written >= until);
        if timeout(WRITTEN_WITHIN, written).await.is_err() {
            tracing::warn!("an audit entry is not on disk yet; responding without waiting for it");
        }
    }

    /// Runs an operator's request to its end, and records the outcome even if the operator disconnects meanwhile.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        origin: Origin,
        action: Action,
        request: impl Future<Output = Result<T, AdminError>> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, AdminError>> {
        Box::pin(self.run_with_details(origin, action, Box::pin(request), |_| &[]))
    }

    /// Like [`Self::run`], and adds to the entry the `details` of what the request has changed.
    pub(crate) async fn run_with_details<T: Send + 'static>(
        &self,
        origin: Origin,
        mut action: Action,
        request: BoxFuture<'static, Result<T, AdminError>>,
        details: fn(&T) -> &[String],
    ) -> Result<T, AdminError> {
        let audit = self.clone();
        let (answer, answered) = oneshot::channel();
        self.tasks.spawn("operator's request", async move {
            let done = request.await;
            if let Ok(details @ [_, ..]) = done.as_ref().map(details) {
                action.words += &format!(" ({})", details.join(", "));
            }
            audit.record(&origin, action, outcome(&done)).await;
            let _ = answer.send(done);
        });
        // Without a result, the task has panicked and the process ends.
        answered.await.map_err(|_| AdminError::StepFailed {
            step: "the request".into(),
            reason: "this controller ended before the outcome was known".into(),
        })?
    }
}

pub(crate) fn outcome<T>(done: &Result<T, impl std::fmt::Display>) -> String {
    done.as_ref()
        .map_or_else(|why| format!("refused: {why}"), |_| "done".to_owned())
}
