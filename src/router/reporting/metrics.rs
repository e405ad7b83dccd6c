//! Prometheus metrics of a router. Dashboards and alerts depend on the names: add new ones, never rename or remove any.

use strum::VariantArray as _;

use crate::reporting::status::{AgentStatus, SessionState, Source};
use pilothouse_ops::measuring::table::{Counter, Labelled};

pilothouse_ops::metrics! {
    /// A router's metrics. Clones share their values.
    pub struct Metrics {
        source: Gauge[source] = "pilothouse_router_list_source", "Origin of the list in use: 1 for the current one";
        epoch: Gauge = "pilothouse_router_held_epoch", "Epoch of the list in use; 0 without a list";
        index: Gauge = "pilothouse_router_held_index", "Index of the list in use; 0 without a list";
        saved: Gauge = "pilothouse_router_list_saved", "1 if the list in use is saved on disk";
        sessions: Gauge = "pilothouse_router_sessions", "Open sessions with controllers";
        reserve: Gauge = "pilothouse_router_reserve", "Former controllers that are kept as a fallback";
        adopted: Counter = "pilothouse_router_offers_adopted_total", "Offered lists that were adopted";
        merged: Counter = "pilothouse_router_offers_merged_total", "Offered lists of protocol 1 that added hints";
        unchanged: Counter = "pilothouse_router_offers_unchanged_total", "Offered lists equal to the held one";
        refused: Counter[reason] = "pilothouse_router_offers_refused_total",
            "Offered lists that were refused, by reason";
        hellos_refused: Counter[reason] = "pilothouse_router_hellos_refused_total",
            "Hellos that controllers refused, by reason";
        files_rejected: Counter[file] = "pilothouse_router_files_rejected_total",
            "Unusable saved files that were renamed";
        outputs_failed: Counter[output] = "pilothouse_router_outputs_failed_total",
            "Failed updates of outputs for the data plane";
        restarts: Counter = "pilothouse_router_restarts_total", "Restarts of the agent after a panic";
        task_restarts: Counter[task] = "pilothouse_router_task_restarts_total",
            "Restarts of side tasks after a panic, by task";
        renewals: Counter[effect] = "pilothouse_router_certificate_renewals_total",
            "Attempts to renew the certificate, by effect";
    }
}

impl Metrics {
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
        self.refused.of([reason]).inc();
    }

    pub(crate) fn hello_refused(&self, reason: &'static str) {
        self.hellos_refused.of([reason]).inc();
    }

    pub(crate) fn file_rejected(&self, file: &str) {
        self.files_rejected.of([file]).inc();
    }

    pub(crate) fn output_failed(&self, output: &'static str) {
        self.outputs_failed.of([output]).inc();
    }

    pub(crate) fn restarted(&self) {
        self.restarts.inc();
    }

    pub(crate) fn task_restarts(&self) -> Labelled<Counter, 1> {
        self.task_restarts.clone()
    }

    pub(crate) fn renewal(&self, succeeded: bool) {
        let effect = if succeeded { "renewed" } else { "failed" };
        self.renewals.of([effect]).inc();
    }

    /// Sets the gauges from a status.
    pub(crate) fn observe(&self, status: &AgentStatus) {
        for &source in Source::VARIANTS {
            let here = i64::from(source == status.source);
            self.source.of([source.as_str()]).set(here);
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
