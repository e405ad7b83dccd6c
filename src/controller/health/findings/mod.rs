//! Finds conditions by checking this controller's disk, its clock, its links, its leader and the other members.
//!
//! A check returns an `Event` for each condition that is present now. These checks are not the health checks of
//! servers, which are in `balancer/checks`.
//!
//! Once a second, `CheckInput::run_regularly` calls the submodules, mostly through a method `look` that also updates
//! the submodule's state. Their parameter `now` is the time since that loop began. A condition that is no longer found
//! is resolved. The loop also raises some events that do not last, such as the publication of a list.
//!
//! Terms: condition in `guide/concepts.md`.

mod ahead;
mod census;
mod clocks;
mod commits;
mod disk;
mod health;
mod leadership;
mod limits;
mod links;
mod members;
mod publication;
mod routers;
mod way_back;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::time::MissedTickBehavior;

pub use self::disk::ELECTION_PARTS;
pub(crate) use self::limits::usage;
pub(crate) use self::routers::Arrivals;
use super::addresses::AddressCheck;
use super::epochs::OtherEpochs;
use crate::cluster::context::ControllerContext;
use crate::metrics::Metrics;
use crate::transport::listeners::backlog_shortage;
use pilothouse_domain::debounce::{Debounce, DebounceDelays};
use pilothouse_domain::disk_space::{ACCEPTED_FROM_BYTES, Shortage};
use pilothouse_ops::events::{Event, EventRecord, Events, Kind, Subject};
use pilothouse_ops::host::descriptors;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A controller that has no leader for longer than elections take is probably cut off from routers too.
const OUTAGE: DebounceDelays = DebounceDelays {
    begins_after: Duration::from_secs(15),
    ends_after: Duration::ZERO,
};

/// How long a condition must last before it is reported. Tests use shorter times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// For a missing leader. It is longer than several elections, or than a start of all controllers at once.
    pub no_leader: Duration,
    /// For a member that does not respond. It is longer than a restart of its process or its machine usually takes.
    pub member_down: Duration,
    /// For a member that lags far behind.
    pub member_behind: Duration,
    /// How long a member must be healthy before its condition ends, and before its priority for leadership counts.
    pub steady: Duration,
    /// For a router without a session. It is longer than a restart of its host usually takes.
    pub router_lost: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            no_leader: Duration::from_secs(15),
            member_down: Duration::from_secs(60),
            member_behind: Duration::from_secs(60),
            steady: Duration::from_secs(10),
            router_lost: Duration::from_secs(120),
        }
    }
}

/// The input of the checks.
pub(crate) struct CheckInput {
    pub(crate) context: ControllerContext,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) addresses: AddressCheck,
    pub(crate) other_epochs: OtherEpochs,
    /// What this controller had reported about members and routers before it restarted.
    pub(crate) reported: Vec<EventRecord>,
    pub(crate) patience: Patience,
    /// The new routers that the registrar has noted since the last check.
    pub(crate) arrivals: Arrivals,
}

impl CheckInput {
    /// Runs the checks until the controller stops.
    pub(crate) async fn run_regularly(self) {
        let node = self.context.serving.node();
        let publisher = &self.context.publisher;
        let began = Instant::now();
        let mut leadership = leadership::Leadership::default();
        let mut health = health::WatchedMembers::resuming(&self.reported);
        let mut publication = publication::LastPublication::default();
        let mut room = disk::Room::default();
        let mut limits = limits::NearLimits::default();
        let mut fleet = routers::FleetWatch::resuming(&self.reported);
        let mut outage = Debounce::default();
        let mut way_back = way_back::WayBack::default();
        let mut slow_links = links::SlowLinks::default();
        let mut commits = commits::Commits::default();
        let mut rounds = tokio::time::interval(CHECK_EVERY);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut lasting = ActiveConditions::default();
        let mut ahead = ahead::Ahead::default();
        loop {
            rounds.tick().await;
            let now = began.elapsed();
            if outage.look(node.live_leader().is_none(), now, OUTAGE) {
                publisher.note_outage();
            }
            let mut found = self.findings();
            found.extend(room.look(node));
            found.extend(slow_links.look(node, now));
            found.extend(
                leadership
                    .look(&self.context.serving, &self.context, now, &self.patience)
                    .await,
            );
            found.extend(health.look(&self.context.serving, now, &self.patience).await);
            publication.look(node, publisher, &self.events, now).await;
            found.extend(ahead.look(publisher, &self.metrics));
            found.extend(commits.look(&self.context.serving, now));
            found.extend(limits.look(&self.context));
            found.extend(fleet.look(&self.context, now, self.patience.router_lost).await);
            found.extend(way_back.look(&self.context, now).await);
            if let Some(backup) = &self.context.config.backup
                && node.me().cluster.is_some()
            {
                // While no backup is known, the age counts from the start of this loop.
                found.extend(limits::overdue_backup(
                    self.metrics.backup_age().unwrap_or(now),
                    backup.every,
                    now,
                ));
            }
            if let Some(registered) = self.arrivals.take() {
                self.events.raise(registered);
            }

            lasting.replace(found, &self.events);
        }
    }

    /// The findings that do not depend on earlier checks.
    fn findings(&self) -> Vec<Event> {
        let node = self.context.serving.node();
        let mut found = Vec::new();
        found.extend(descriptors::shortage());
        found.extend(backlog_shortage());
        found.extend(
            node.disk_shortage()
                .map(|Shortage { controller, free_mib }| Event::DiskFull {
                    controller,
                    free_mib,
                    needed_mib: ACCEPTED_FROM_BYTES / (1024 * 1024),
                }),
        );
        found.extend(disk::findings(node));
        found.extend(clocks::look(node));
        found.extend(members::histories(node));
        found.extend(self.addresses.finding());
        // Twins are router ids that two hosts use at the same time.
        let twins = self.context.publisher.twins().into_iter().map(String::from);
        found.extend(twins.map(|router| Event::RouterTwice { router }));
        // The members reject a removed controller too. That must not look as if they ran in another epoch, or as if
        // controllers without this cluster's data were at their addresses.
        if !self.context.serving.is_removed() {
            found.extend(self.other_epochs.findings());
            found.extend(members::strangers(node));
        }
        found
    }
}

/// The conditions that the last check found.
#[derive(Debug, Default)]
pub(crate) struct ActiveConditions(BTreeSet<(Kind, Subject)>);

impl ActiveConditions {
    /// Raises the conditions that are found now, and resolves those of the previous check that are gone.
    pub(crate) fn replace(&mut self, found: Vec<Event>, events: &Events) {
        let now: BTreeSet<_> = found
            .iter()
            .map(|finding| (finding.kind(), finding.subject()))
            .collect();
        for (kind, subject) in self.0.difference(&now) {
            events.resolve(*kind, subject);
        }
        for finding in found {
            events.raise(finding);
        }
        self.0 = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_lasts_until_a_check_misses_it() {
        let (mut lasting, events) = (ActiveConditions::default(), Events::default());
        let kinds = |events: &Events| {
            events
                .active_conditions()
                .iter()
                .map(|kept| kept.event.kind())
                .collect::<Vec<_>>()
        };
        lasting.replace(vec![Event::DiskHangs], &events);
        lasting.replace(
            vec![Event::DiskHangs, Event::DescriptorsShort { open: 9, limit: 10 }],
            &events,
        );
        assert_eq!(kinds(&events), [Kind::DiskHangs, Kind::DescriptorsShort]);
        lasting.replace(vec![Event::DescriptorsShort { open: 9, limit: 10 }], &events);
        assert_eq!(kinds(&events), [Kind::DescriptorsShort]);
        lasting.replace(Vec::new(), &events);
        assert_eq!(kinds(&events), []);
    }
}
