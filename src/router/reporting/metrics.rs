//! Prometheus metrics of a router. Dashboards and alerts depend on the names: add new ones, never rename or remove any.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use strum::VariantArray as _;

use crate::reporting::status::{AgentStatus, SessionState, Source};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SourceLabel {
    source: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FileLabel {
    file: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutputLabel {
    output: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EffectLabel {
    effect: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TaskLabel {
    task: &'static str,
}

/// A router's metrics. Clones share their values.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    source: Family<SourceLabel, Gauge>,
    epoch: Gauge,
    index: Gauge,
    saved: Gauge,
    sessions: Gauge,
    reserve: Gauge,
    adopted: Counter,
    merged: Counter,
    unchanged: Counter,
    refused: Family<ReasonLabel, Counter>,
    hellos_refused: Family<ReasonLabel, Counter>,
    files_rejected: Family<FileLabel, Counter>,
    outputs_failed: Family<OutputLabel, Counter>,
    restarts: Counter,
    task_restarts: Family<TaskLabel, Counter>,
    renewals: Family<EffectLabel, Counter>,
}

impl Metrics {
    /// Registers the metrics as `pilothouse_router_…`.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("pilothouse_router");
        let m = &metrics;
        registry.register(
            "list_source",
            "Origin of the list in use: 1 for the current one",
            m.source.clone(),
        );
        registry.register(
            "held_epoch",
            "Epoch of the list in use; 0 without a list",
            m.epoch.clone(),
        );
        registry.register(
            "held_index",
            "Index of the list in use; 0 without a list",
            m.index.clone(),
        );
        registry.register("list_saved", "1 if the list in use is saved on disk", m.saved.clone());
        registry.register("sessions", "Open sessions with controllers", m.sessions.clone());
        registry.register(
            "reserve",
            "Former controllers that are kept as a fallback",
            m.reserve.clone(),
        );
        registry.register("offers_adopted", "Offered lists that were adopted", m.adopted.clone());
        registry.register(
            "offers_merged",
            "Offered lists of protocol 1 that added hints",
            m.merged.clone(),
        );
        registry.register(
            "offers_unchanged",
            "Offered lists equal to the held one",
            m.unchanged.clone(),
        );
        registry.register(
            "offers_refused",
            "Offered lists that were refused, by reason",
            m.refused.clone(),
        );
        registry.register(
            "hellos_refused",
            "Hellos that controllers refused, by reason",
            m.hellos_refused.clone(),
        );
        registry.register(
            "files_rejected",
            "Unusable saved files that were renamed",
            m.files_rejected.clone(),
        );
        registry.register(
            "outputs_failed",
            "Failed updates of outputs for the data plane",
            m.outputs_failed.clone(),
        );
        registry.register("restarts", "Restarts of the agent after a panic", m.restarts.clone());
        registry.register(
            "task_restarts",
            "Restarts of side tasks after a panic, by task",
            m.task_restarts.clone(),
        );
        registry.register(
            "certificate_renewals",
            "Attempts to renew the certificate, by effect",
            m.renewals.clone(),
        );
        metrics
    }

    pub(crate) fn adopted(&self) {
        self.adopted.inc();
    }

    pub(crate) fn merged(&self) {
        self.merged.inc();
    }

    pub(crate) fn unchanged(&self) {
        self.unchanged.inc();
    }

    pub(crate) fn refused(&self, reason: &str) {
        self.refused
            .get_or_create(&ReasonLabel {
                reason: reason.to_owned(),
            })
            .inc();
    }

    pub(crate) fn hello_refused(&self, reason: &'static str) {
        self.hellos_refused
            .get_or_create(&ReasonLabel {
                reason: reason.to_owned(),
            })
            .inc();
    }

    pub(crate) fn file_rejected(&self, file: &str) {
        self.files_rejected
            .get_or_create(&FileLabel { file: file.to_owned() })
            .inc();
    }

    pub(crate) fn output_failed(&self, output: &'static str) {
        self.outputs_failed.get_or_create(&OutputLabel { output }).inc();
    }

    pub(crate) fn restarted(&self) {
        self.restarts.inc();
    }

    pub(crate) fn task_restarted(&self, task: &'static str) {
        self.task_restarts.get_or_create(&TaskLabel { task }).inc();
    }

    pub(crate) fn renewal(&self, succeeded: bool) {
        let effect = if succeeded { "renewed" } else { "failed" };
        self.renewals.get_or_create(&EffectLabel { effect }).inc();
    }

    /// Sets the gauges from a status.
    pub(crate) fn observe(&self, status: &AgentStatus) {
        for &source in Source::VARIANTS {
            let here = i64::from(source == status.source);
            self.source
                .get_or_create(&SourceLabel {
                    source: source.as_str(),
                })
                .set(here);
        }
        let version = status.held.as_ref().map(|held| held.version);
        self.epoch.set(version.map_or(0, |version| version.epoch.get().into()));
        self.index
            .set(version.map_or(0, |version| i64::try_from(version.index).unwrap_or(i64::MAX)));
        self.saved.set(status.saved.into());
        let open = status
            .sessions
            .iter()
            .filter(|session| session.state != SessionState::Connecting)
            .count();
        self.sessions.set(i64::try_from(open).unwrap_or(i64::MAX));
        self.reserve
            .set(i64::try_from(status.reserve.len()).unwrap_or(i64::MAX));
    }
}
