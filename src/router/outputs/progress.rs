//! Tracks which list each output has applied. It publishes that in the status, in the condition `output_stale`, and in
//! the reports that heartbeats carry to the cluster.
//!
//! A failed output is *idle* if it uses no server at all, as a forwarder does whose service is not in the list. An idle
//! output need not block a drain.
//!
//! Terms: applied in `guide/concepts.md`.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::config::Forward;
use crate::reporting::status::{AddressStatus, OutputStatus};
use crate::reporting::telemetry::Telemetry;
use pilothouse_balancer_forwarder::reports::{ForwarderReports, RouterReports};
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::services::ServiceName;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_proto::router::{ForwardedAddress, Forwarding, Outputs};
use pilothouse_rpc::convert::{services, verdicts};

/// The outputs of one router. Clones share them.
#[derive(Clone)]
pub(super) struct OutputProgress {
    outputs: Arc<Mutex<Vec<Tracked>>>,
    /// The addresses of removed forwarders that still have connections.
    removed: Arc<Mutex<Vec<ForwardedAddress>>>,
    telemetry: Telemetry,
}

struct Tracked {
    status: OutputStatus,
    /// The list that the output uses; `None` if it has applied none since the start.
    applied: Option<Arc<ControllerList>>,
    /// The list for which the output has failed, if the output is now idle.
    idle_at: Option<Arc<ControllerList>>,
    /// The service, if the output is a forwarder.
    service: Option<ServiceName>,
}

/// Reports for one output.
#[derive(Clone)]
pub(super) struct OutputReporter {
    progress: OutputProgress,
    index: usize,
}

impl OutputProgress {
    pub(super) fn new(telemetry: Telemetry) -> Self {
        Self {
            outputs: Arc::default(),
            removed: Arc::default(),
            telemetry,
        }
    }

    /// Adds an output that has applied nothing yet. `output` is its configuration key, and `target` is its file, or
    /// empty if it has none.
    pub(super) fn add(&self, output: &'static str, target: String) -> OutputReporter {
        self.track(output, target, None)
    }

    fn track(&self, output: &'static str, target: String, service: Option<ServiceName>) -> OutputReporter {
        let status = OutputStatus {
            output,
            target,
            applied: None,
            error: None,
            addresses: Vec::new(),
        };
        let mut outputs = self.outputs.lock();
        outputs.push(Tracked {
            status,
            applied: None,
            idle_at: None,
            service,
        });
        self.report_connections(&outputs);
        self.publish(&outputs);
        OutputReporter {
            progress: self.clone(),
            index: outputs.len() - 1,
        }
    }

    /// The first list of a new cluster has no services. They follow within moments, so a router that is starting too
    /// raises no condition for a forwarder that is idle at this list.
    fn awaits_services(&self, idle_at: Option<&ControllerList>) -> bool {
        self.telemetry.is_starting() && idle_at.is_some_and(is_first_list)
    }

    /// Raises or resolves the condition, tells the sessions which lists the outputs use, and updates the status.
    fn publish(&self, outputs: &[Tracked]) {
        let events = &self.telemetry.events;
        let mut failed = outputs
            .iter()
            .filter(|output| output.status.error.is_some() && !self.awaits_services(output.idle_at.as_deref()));
        // The condition comes first, so that the heartbeat with the report carries it too.
        match failed.next() {
            Some(Tracked { status, .. }) => events.raise(Event::OutputStale {
                output: status.output,
                message: match failed.count() {
                    0 => status.problem(),
                    others => format!("(and {others} more) {}", status.problem()),
                },
            }),
            None => events.resolve(Kind::OutputStale, &Subject::Itself),
        }
        // An output without a list sorts first, and makes the result `None`.
        let oldest = |list_of: fn(&Tracked) -> Option<&ControllerList>| {
            let lists = outputs.iter().map(list_of);
            lists
                .min_by_key(|list| list.map(ControllerList::version))?
                .map(services::outputs)
        };
        let applied = oldest(|output| output.applied.as_deref()).and_then(|report| report.applied);
        // `followed` is like `applied`, but an idle output counts as having the list for which it has failed.
        let followed = oldest(|output| output.idle_at.as_deref().or(output.applied.as_deref())).unwrap_or_default();
        self.telemetry.applied(Outputs {
            applied,
            followed: followed.applied.filter(|followed| Some(*followed) != applied),
            providers: followed.providers,
        });
        self.telemetry
            .update(|status| status.outputs = outputs.iter().map(|output| output.status.clone()).collect());
    }

    /// Tells the sessions which connections the forwarders have, and what they have observed of their servers.
    fn report_connections(&self, outputs: &[Tracked]) {
        let mut report = Forwarding::default();
        report.addresses.clone_from(&self.removed.lock());
        for Tracked { status, service, .. } in outputs {
            let Some(service) = service else {
                // This output is no forwarder, so the router cannot count its connections.
                report.partial = true;
                continue;
            };
            report
                .addresses
                .extend(status.addresses.iter().map(|address| ForwardedAddress {
                    service: service.to_string(),
                    address: address.address.to_string(),
                    health: <&str>::from(address.health).to_owned(),
                    connections: address.connections,
                    verdict: verdicts::name(address.verdict),
                }));
        }
        self.telemetry.verdicts.set_report(verdicts::bounded(report));
    }
}

impl RouterReports for OutputProgress {
    fn add_forwarder(&self, forward: &Forward) -> Arc<dyn ForwarderReports> {
        Arc::new(self.track("forward", forward.name(), Some(forward.service().clone())))
    }

    fn report_removed(&self, addresses: Vec<ForwardedAddress>) {
        let outputs = self.outputs.lock();
        *self.removed.lock() = addresses;
        self.report_connections(&outputs);
    }
}

fn is_first_list(list: &ControllerList) -> bool {
    list.predecessor().is_none() && list.services().is_empty()
}

impl OutputReporter {
    /// Reports the list that the output now uses, or why it still uses an older one.
    pub(super) fn report(&self, outcome: Result<Arc<ControllerList>, String>) {
        self.record(outcome, None);
    }

    /// Reports a failure. With a `list`, the output has failed for that list and is idle. With `None`, this is an
    /// ordinary failure, as with `report`.
    pub(super) fn report_failure(&self, error: String, list: Option<Arc<ControllerList>>) {
        self.record(Err(error), list);
    }

    fn record(&self, outcome: Result<Arc<ControllerList>, String>, idle: Option<Arc<ControllerList>>) {
        let is_awaited = self.progress.awaits_services(idle.as_deref());
        let mut outputs = self.progress.outputs.lock();
        let other_fails = (0..outputs.len()).any(|other| other != self.index && outputs[other].status.error.is_some());
        let Tracked {
            status,
            applied,
            idle_at,
            ..
        } = &mut outputs[self.index];
        *idle_at = idle;
        match outcome {
            Ok(list) => {
                status.applied = Some(list.version().to_string());
                status.error = None;
                *applied = Some(list);
            }
            Err(error) => {
                self.progress.telemetry.metrics.output_failed(status.output);
                let is_new = status.error.as_ref() != Some(&error);
                if is_new && is_awaited {
                    tracing::info!(at = status.target, "waiting for the cluster's first service: {error}");
                } else if is_new && other_fails {
                    // The condition names only one output.
                    tracing::warn!(
                        output = status.output,
                        at = status.target,
                        error,
                        "another output does not work"
                    );
                }
                status.error = Some(error);
            }
        }
        self.progress.publish(&outputs);
    }
}

impl ForwarderReports for OutputReporter {
    fn report_applied(&self, list: Arc<ControllerList>) {
        self.report(Ok(list));
    }

    fn report_failure(&self, error: String, list: Option<Arc<ControllerList>>) {
        Self::report_failure(self, error, list);
    }

    fn has_failed(&self) -> bool {
        self.progress.outputs.lock()[self.index].status.error.is_some()
    }

    fn publish_after_start(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.progress.telemetry.until_started().await;
            self.progress.publish(&self.progress.outputs.lock());
        })
    }

    fn report_addresses(&self, addresses: Vec<AddressStatus>) {
        let mut outputs = self.progress.outputs.lock();
        if outputs[self.index].status.addresses != addresses {
            outputs[self.index].status.addresses.clone_from(&addresses);
            self.progress.report_connections(&outputs);
            self.progress
                .telemetry
                .update(|status| status.outputs[self.index].addresses = addresses);
        }
    }
}
