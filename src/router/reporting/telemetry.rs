//! Events, metrics and status of a router, shared by all its parts. Clones share their values.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::reporting::mailbox::Mailbox;
use crate::reporting::metrics::Metrics;
use crate::reporting::status::AgentStatus;
use pilothouse_balancer_forwarder::verdicts::Verdicts;
use pilothouse_ops::events::Events;
use pilothouse_proto::router::Outputs;

/// Routers often start together with their controllers, which need some seconds to elect a leader and list their
/// services. For this long, a wait for either is logged as information.
const STARTING_FOR: Duration = Duration::from_secs(15);

/// Events, metrics and status of one router.
#[derive(Debug, Clone)]
pub struct Telemetry {
    /// Events and active conditions that an operator may have to act on.
    pub events: Events,
    /// Prometheus metrics.
    pub metrics: Metrics,
    status: Arc<watch::Sender<AgentStatus>>,
    /// Which lists the outputs use, for the sessions' heartbeats; `None` if the router has no outputs.
    pub(crate) outputs: watch::Sender<Option<Outputs>>,
    /// What the sessions and the task that renews the certificate pass to each other.
    pub(crate) upkeep: Arc<parking_lot::Mutex<Mailbox>>,
    /// Wakes the sessions that wait because controllers have refused the former certificate.
    pub(crate) certificate_replaced: watch::Sender<()>,
    /// The results of health checks, which the sessions receive, and the forwarders' report, which they send.
    pub(crate) verdicts: Arc<Verdicts>,
    started: Instant,
}

impl Telemetry {
    /// Starts with this status, and sets the gauges accordingly.
    pub fn new(events: Events, metrics: Metrics, blank: AgentStatus) -> Self {
        metrics.observe(&blank);
        Self {
            events,
            metrics,
            status: Arc::new(watch::Sender::new(blank)),
            outputs: watch::Sender::default(),
            upkeep: Arc::default(),
            certificate_replaced: watch::Sender::default(),
            verdicts: Verdicts::new(),
            started: Instant::now(),
        }
    }

    /// Whether the router has started so recently that its cluster may still be starting too.
    pub(crate) fn is_starting(&self) -> bool {
        self.started.elapsed() < STARTING_FOR
    }

    /// Returns once [`Self::is_starting`] is false.
    pub(crate) async fn until_started(&self) {
        tokio::time::sleep_until(self.started + STARTING_FOR).await;
    }

    /// Subscribes to the status.
    pub fn status(&self) -> watch::Receiver<AgentStatus> {
        self.status.subscribe()
    }

    /// Changes the status, and the gauges with it.
    pub(crate) fn update(&self, change: impl FnOnce(&mut AgentStatus)) {
        self.status.send_modify(|status| {
            change(status);
            self.metrics.observe(status);
        });
    }

    /// Counts an offered list that has replaced the held list.
    pub(crate) fn adopted(&self) {
        self.metrics.adopted();
        self.update(|status| status.offers.adopted += 1);
    }

    /// Counts an offer of protocol 1 that has added addresses.
    pub(crate) fn merged(&self) {
        self.metrics.merged();
        self.update(|status| status.offers.merged += 1);
    }

    pub(crate) fn unchanged(&self) {
        self.metrics.unchanged();
        self.update(|status| status.offers.unchanged += 1);
    }

    pub(crate) fn refused(&self, reason: &'static str) {
        self.metrics.refused(reason);
        self.update(|status| *status.offers.refused.entry(reason).or_default() += 1);
    }

    /// Sets what the sessions report about the outputs. A change makes each session send a heartbeat at once.
    pub(crate) fn applied(&self, report: Outputs) {
        self.outputs
            .send_if_modified(|known| known.replace(report.clone()) != Some(report));
    }

    pub(crate) fn saved(&self, saved: bool) {
        self.update(|status| status.saved = saved);
    }
}

/// An error and its causes on one line, for logs and events.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some errors already end with their cause.
        if !text.ends_with(&cause.to_string()) {
            text.push_str(&format!(": {cause}"));
        }
        source = cause.source();
    }
    text
}
