//! The metrics of a controller. Their names are stable.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pilothouse_domain::acceptance::Refusal;
use pilothouse_domain::command::{RegistrationEffect, RegistrationRefusal};
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_ops::events::since_1970;

pilothouse_ops::metrics! {
    /// A controller's metrics. Clones share them.
    pub struct Metrics {
        sessions: Gauge = "pilothouse_sessions", "Live router sessions";
        watchers: Gauge = "pilothouse_watchers", "Open watch streams";
        ahead: Gauge = "pilothouse_routers_ahead",
            "Routers with a session here that hold newer lists than the published one";
        list_epoch: Gauge = "pilothouse_list_epoch", "Epoch of the published list, or 0";
        list_index: Gauge = "pilothouse_list_index", "Index of the published list, or 0";
        withheld: Counter[reason] = "pilothouse_lists_withheld_total",
            "Lists that were not published because routers would reject them";
        refused: Counter[reason] = "pilothouse_offers_refused_total", "Lists that routers rejected";
        registrations: Counter[effect] = "pilothouse_registrations_total", "Registrations by effect";
        registration_entries: Counter = "pilothouse_registration_entries_total",
            "Log entries written for batches of registrations";
        enrolments: Counter[effect] = "pilothouse_enrolments_total", "Requests for router certificates by effect";
        connections_refused: Counter[port] = "pilothouse_connections_refused_total",
            "Connections rejected before their first request";
        calls_denied: Counter[reason] = "pilothouse_calls_denied_total", "Calls rejected as unauthorized";
        level: Gauge = "pilothouse_feature_level", "Feature level of the cluster, or 0";
        level_newest: Gauge = "pilothouse_feature_level_newest",
            "Newest feature level that a member supports, as seen by the leader; 0 on other controllers";
        states_differ: Gauge = "pilothouse_states_differ",
            "Members whose replicated state differs from that of this leader";
        backed_up: Gauge = "pilothouse_backup_time_seconds",
            "Time of the last complete backup, in seconds since 1970, or 0";
        acknowledgements: Histogram = "pilothouse_list_adoption_seconds", "Time from a commit to each acknowledgement";
    }
}

/// The value of a gauge.
fn gauged(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

impl Metrics {
    pub(super) fn backed_up(&self, saved: SystemTime) {
        self.backed_up
            .set(gauged(saved.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()));
    }

    /// Time since the backup that `backed_up` has recorded; `None` while it has recorded none.
    pub(super) fn backup_age(&self) -> Option<Duration> {
        let saved_s = self.backed_up.get().unsigned_abs();
        (saved_s > 0).then(|| since_1970().saturating_sub(Duration::from_secs(saved_s)))
    }

    pub(super) fn acknowledged(&self, since_commit: Duration) {
        self.acknowledgements.record(since_commit);
    }

    pub(super) fn sessions_and_watchers(&self, sessions: usize, watchers: usize) {
        self.sessions.set(gauged(sessions));
        self.watchers.set(gauged(watchers));
    }

    pub(super) fn routers_ahead(&self, routers: usize) {
        self.ahead.set(gauged(routers));
    }

    pub(super) fn published(&self, version: ListVersion) {
        self.list_epoch.set(version.epoch.get().into());
        self.list_index.set(gauged(version.index));
    }

    pub(super) fn withheld(&self, reason: &'static str) {
        self.withheld.of([reason]).inc();
    }

    /// Unknown reasons are counted as `other`, so that no router can make the set of series grow.
    pub(super) fn refused_by_router(&self, reason: &str) {
        let reason = Refusal::known_code(reason).unwrap_or("other");
        self.refused.of([reason]).inc();
    }

    pub(super) fn registration(&self, outcome: &Result<RegistrationEffect, RegistrationRefusal>) {
        let effect = match outcome {
            Ok(RegistrationEffect::New) => "new",
            Ok(RegistrationEffect::Updated) => "updated",
            Ok(RegistrationEffect::Unchanged) => "unchanged",
            Err(_) => "refused",
        };
        self.registrations.of([effect]).inc();
    }

    pub(super) fn registration_too_fast(&self) {
        self.registrations.of(["too_fast"]).inc();
    }

    /// `effect` is `enrolled`, `renewed`, or the code of an error.
    pub(super) fn enrolment(&self, effect: &'static str) {
        self.enrolments.of([effect]).inc();
    }

    /// The counter of one port: `peer`, `router`, `admin`, `socket` or `http`.
    pub(super) fn connections_refused(&self, port: &'static str) -> pilothouse_ops::measuring::table::Counter {
        self.connections_refused.of([port])
    }

    /// `reason` is `Denial::code`.
    pub(super) fn call_denied(&self, reason: &'static str) {
        self.calls_denied.of([reason]).inc();
    }

    pub(super) fn feature_level(&self, current: Option<FeatureLevel>) {
        self.level.set(current.map_or(0, |level| level.get().into()));
    }

    pub(super) fn newest_level(&self, newest: FeatureLevel) {
        self.level_newest.set(newest.get().into());
    }

    /// Sets `level_newest` back to 0, because only a leader reports it.
    pub(super) fn reset_newest_level(&self) {
        self.level_newest.set(0);
    }

    pub(super) fn states_differ(&self, members: usize) {
        self.states_differ.set(gauged(members));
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
        assert_eq!(metrics.refused.of(["other"]).get(), 1);
    }
}
