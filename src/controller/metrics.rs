//! The metrics of a controller. Their names are stable.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::encoding::{EncodeLabelSet, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use pilothouse_domain::acceptance::Refusal;
use pilothouse_domain::command::{RegistrationEffect, RegistrationRefusal};
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_ops::Latency;
use pilothouse_ops::events::since_1970;

/// A label whose values are names from the code, never external input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Name(&'static str);

impl prometheus_client::encoding::EncodeLabelValue for Name {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.0.encode(encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Reason {
    reason: Name,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Effect {
    effect: Name,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Port {
    port: Name,
}

type Count = Gauge<u64, AtomicU64>;

/// A controller's metrics. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    sessions: Count,
    watchers: Count,
    ahead: Count,
    list_epoch: Count,
    list_index: Count,
    withheld: Family<Reason, Counter>,
    refused: Family<Reason, Counter>,
    registrations: Family<Effect, Counter>,
    registration_entries: Counter,
    enrolments: Family<Effect, Counter>,
    connections_refused: Family<Port, Counter>,
    calls_denied: Family<Reason, Counter>,
    level: Count,
    level_newest: Count,
    states_differ: Count,
    backed_up: Count,
    acknowledgements: Latency,
}

impl Metrics {
    /// Registers all metrics, with names that begin with `pilothouse_`.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let m = Self::default();
        m.register_routers(registry);
        registry.register(
            "pilothouse_connections_refused",
            "Connections rejected before their first request",
            m.connections_refused.clone(),
        );
        m.register_upkeep(registry);
        registry.register(
            "pilothouse_calls_denied",
            "Calls rejected as unauthorized",
            m.calls_denied.clone(),
        );
        m.acknowledgements.register(
            registry,
            "pilothouse_list_adoption",
            "Time from a commit to each acknowledgement",
        );
        m
    }

    fn register_routers(&self, registry: &mut Registry) {
        registry.register("pilothouse_sessions", "Live router sessions", self.sessions.clone());
        registry.register(
            "pilothouse_routers_ahead",
            "Routers with a session here that hold newer lists than the published one",
            self.ahead.clone(),
        );
        registry.register("pilothouse_watchers", "Open watch streams", self.watchers.clone());
        registry.register(
            "pilothouse_list_epoch",
            "Epoch of the published list, or 0",
            self.list_epoch.clone(),
        );
        registry.register(
            "pilothouse_list_index",
            "Index of the published list, or 0",
            self.list_index.clone(),
        );
        registry.register(
            "pilothouse_lists_withheld",
            "Lists that were not published because routers would reject them",
            self.withheld.clone(),
        );
        registry.register(
            "pilothouse_offers_refused",
            "Lists that routers rejected",
            self.refused.clone(),
        );
        registry.register(
            "pilothouse_registrations",
            "Registrations by effect",
            self.registrations.clone(),
        );
        registry.register(
            "pilothouse_registration_entries",
            "Log entries written for batches of registrations",
            self.registration_entries.clone(),
        );
        registry.register(
            "pilothouse_enrolments",
            "Requests for router certificates by effect",
            self.enrolments.clone(),
        );
    }

    /// Upgrades, snapshots and backups.
    fn register_upkeep(&self, registry: &mut Registry) {
        registry.register(
            "pilothouse_feature_level",
            "Feature level of the cluster, or 0",
            self.level.clone(),
        );
        registry.register(
            "pilothouse_feature_level_newest",
            "Newest feature level that a member supports, as seen by the leader; 0 on other controllers",
            self.level_newest.clone(),
        );
        registry.register(
            "pilothouse_states_differ",
            "Members whose replicated state differs from that of this leader",
            self.states_differ.clone(),
        );
        registry.register(
            "pilothouse_backup_time_seconds",
            "Time of the last complete backup, in seconds since 1970, or 0",
            self.backed_up.clone(),
        );
    }

    pub(super) fn backed_up(&self, saved: SystemTime) {
        self.backed_up
            .set(saved.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    }

    pub(super) fn backup_age(&self) -> Option<Duration> {
        let saved_s = self.backed_up.get();
        (saved_s > 0).then(|| since_1970().saturating_sub(Duration::from_secs(saved_s)))
    }

    pub(super) fn acknowledged(&self, since_commit: Duration) {
        self.acknowledgements.record(since_commit);
    }

    pub(super) fn sessions_and_watchers(&self, sessions: usize, watchers: usize) {
        self.sessions.set(sessions as u64);
        self.watchers.set(watchers as u64);
    }

    pub(super) fn routers_ahead(&self, routers: usize) {
        self.ahead.set(routers as u64);
    }

    pub(super) fn published(&self, version: ListVersion) {
        self.list_epoch.set(u64::from(version.epoch.get()));
        self.list_index.set(version.index);
    }

    pub(super) fn withheld(&self, reason: &'static str) {
        self.withheld.get_or_create(&Reason { reason: Name(reason) }).inc();
    }

    /// Unknown reasons are counted as `other`, so that no router can make the set of series grow.
    pub(super) fn refused_by_router(&self, reason: &str) {
        let reason = Name(Refusal::known_code(reason).unwrap_or("other"));
        self.refused.get_or_create(&Reason { reason }).inc();
    }

    pub(super) fn registration(&self, outcome: &Result<RegistrationEffect, RegistrationRefusal>) {
        let effect = Name(match outcome {
            Ok(RegistrationEffect::New) => "new",
            Ok(RegistrationEffect::Updated) => "updated",
            Ok(RegistrationEffect::Unchanged) => "unchanged",
            Err(_) => "refused",
        });
        self.registrations.get_or_create(&Effect { effect }).inc();
    }

    pub(super) fn registration_too_fast(&self) {
        self.registrations
            .get_or_create(&Effect {
                effect: Name("too_fast"),
            })
            .inc();
    }

    /// `effect` is `enrolled`, `renewed`, or the code of an error.
    pub(super) fn enrolment(&self, effect: &'static str) {
        self.enrolments.get_or_create(&Effect { effect: Name(effect) }).inc();
    }

    /// The counter of one port: `peer`, `router`, `admin`, `socket` or `http`.
    pub(super) fn connections_refused(&self, port: &'static str) -> Counter {
        self.connections_refused
            .get_or_create(&Port { port: Name(port) })
            .clone()
    }

    /// `reason` is `Denial::code`.
    pub(super) fn call_denied(&self, reason: &'static str) {
        self.calls_denied.get_or_create(&Reason { reason: Name(reason) }).inc();
    }

    pub(super) fn feature_level(&self, current: Option<FeatureLevel>) {
        self.level.set(current.map_or(0, |level| level.get().into()));
    }

    pub(super) fn newest_level(&self, newest: FeatureLevel) {
        self.level_newest.set(newest.get().into());
    }

    /// Resets what only a leader reports.
    pub(super) fn reset_newest_level(&self) {
        self.level_newest.set(0);
    }

    pub(super) fn states_differ(&self, members: usize) {
        self.states_differ.set(members as u64);
    }

    pub(super) fn registration_entry(&self) {
        self.registration_entries.inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures;

    #[test]
    fn counts_every_rejection_by_a_router_by_its_code() {
        for refusal in fixtures::offer_refusals() {
            assert_eq!(
                Refusal::known_code(refusal.code()),
                Some(refusal.code()),
                "it is counted as other"
            );
        }
        let metrics = Metrics::default();
        metrics.refused_by_router("whatever a router may say");
        assert_eq!(
            metrics.refused.get_or_create(&Reason { reason: Name("other") }).get(),
            1
        );
    }
}
