//! Which list each output has applied. Publishes that as status, as one condition, and as the report for the cluster.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::status::{AddressStatus, OutputStatus};
use crate::telemetry::Telemetry;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_proto::router::Outputs;
use pilothouse_rpc::convert::services;

/// The outputs of one router. Clones share them.
#[derive(Clone)]
pub(super) struct Progress {
    outputs: Arc<Mutex<Vec<Tracked>>>,
    telemetry: Telemetry,
}

struct Tracked {
    status: OutputStatus,
    applied: Option<Arc<ControllerList>>,
}

/// Reports for one output.
#[derive(Clone)]
pub(super) struct Reporter {
    progress: Progress,
    place: usize,
}

impl Progress {
    pub(super) fn new(telemetry: Telemetry) -> Self {
        let outputs = Arc::default();
        Self { outputs, telemetry }
    }

    /// Adds an output that has applied nothing yet. `output` is its configuration key.
    pub(super) fn add(&self, output: &'static str, target: String) -> Reporter {
        let status = OutputStatus {
            output,
            target,
            applied: None,
            error: None,
            addresses: Vec::new(),
        };
        let mut outputs = self.outputs.lock();
        outputs.push(Tracked { status, applied: None });
        self.publish(&outputs);
        Reporter {
            progress: self.clone(),
            place: outputs.len() - 1,
        }
    }

    fn publish(&self, outputs: &[Tracked]) {
        let events = &self.telemetry.events;
        let mut failed = outputs.iter().filter(|one| one.status.error.is_some());
        // First, so that the heartbeat with the report carries the condition.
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
        let applied = outputs.iter().map(|one| one.applied.as_deref());
        let oldest = applied.min_by_key(|list| list.map(ControllerList::version)).flatten();
        self.telemetry
            .applied(oldest.map_or_else(Outputs::default, services::outputs));
        self.telemetry
            .update(|status| status.outputs = outputs.iter().map(|one| one.status.clone()).collect());
    }
}

impl Reporter {
    /// Reports the list that the output now uses, or why it still uses an older one.
    pub(super) fn report(&self, outcome: Result<Arc<ControllerList>, String>) {
        let mut outputs = self.progress.outputs.lock();
        let Tracked { status, applied } = &mut outputs[self.place];
        match outcome {
            Ok(list) => (status.applied, status.error, *applied) = (Some(list.version().to_string()), None, Some(list)),
            Err(error) => {
                self.progress.telemetry.metrics.output_failed(status.output);
                status.error = Some(error);
            }
        }
        self.progress.publish(&outputs);
    }

    /// Reports the addresses of a forwarder.
    pub(super) fn addresses(&self, addresses: Vec<AddressStatus>) {
        let mut outputs = self.progress.outputs.lock();
        if outputs[self.place].status.addresses != addresses {
            outputs[self.place].status.addresses.clone_from(&addresses);
            self.progress
                .telemetry
                .update(|status| status.outputs[self.place].addresses = addresses);
        }
    }
}
