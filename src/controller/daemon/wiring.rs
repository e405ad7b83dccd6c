//! The services of a controller, and what each of them uses.
//!
//! ```text
//! Node ── Serving ── Leader ─┬─ Registrar, Enroller          routers register and get certificates
//!  │         │               ├─ MembershipChanges, Upgrade   operators change the cluster
//!  │         │               └─ Snapshots
//!  │      ListSigner ── ListPublisher ── Sessions             routers follow the list
//!  └─ ClusterStatus, Fleet, ClusterEvents, Inspector, Audit  operators see the cluster
//! ```

use std::sync::Arc;

use prometheus_client::registry::Registry;

use super::relay::RelayService;
use crate::admin::backup;
use crate::admin::backup::Snapshots;
use crate::admin::cluster_status::ClusterStatus;
use crate::admin::fleet::Fleet;
use crate::admin::membership::{MembershipChanges, Turns, invited};
use crate::admin::placement;
use crate::admin::service::AdminService;
use crate::admin::upgrade::Upgrade;
use crate::admin::upgrade::watching::{Soak, SoakIntervals};
use crate::cluster::all_sessions::Sessions;
use crate::cluster::certificates::Certificates;
use crate::cluster::crowding;
use crate::cluster::endorsing::ListSigner;
use crate::cluster::leader::Leader;
use crate::cluster::serving::Serving;
use crate::cluster::{following, removal};
use crate::config::ControllerConfig;
use crate::events::audit::Audit;
use crate::events::cluster_events::ClusterEvents;
use crate::events::feed::{EventFeed, SavedEvents};
use crate::events::remote_alerts;
use crate::events::store::{EventSaver, Files};
use crate::health::epochs;
use crate::health::epochs::OtherEpochs;
use crate::health::findings::{Arrivals, Checks, Patience};
use crate::health::follower_links;
use crate::health::gauges;
use crate::health::inspection::Inspector;
use crate::health::tls_failures::report_tls_failures;
use crate::list_publisher::ListPublisher;
use crate::metrics::Metrics;
use crate::routers::enrolment::Enroller;
use crate::routers::forgotten;
use crate::routers::registrar::Registrar;
use crate::routers::service::RouterService;
use crate::routers::traces::Traces;
use crate::routers::{Routers, SessionTimeouts};
use crate::routers::{bans, duplicate_sessions};
use crate::services::Applications;
use crate::services::checks::deciding;
use crate::transport::rate_limits::RateLimits;
use crate::transport::tasks::Tasks;
use pilothouse_ops::alerts::AlertSource;
use pilothouse_ops::events::{EventRecord, Events};
use pilothouse_raft::Node;
use pilothouse_rpc::list_codec::Codec;
use pilothouse_storage::SideFile;
use pilothouse_tls::Security;
use pilothouse_tls::enrol::EnrolmentAuthority;

/// The components that the services use.
pub(crate) struct Foundation {
    pub(crate) node: Node,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) tasks: Tasks,
    pub(crate) security: Security,
    pub(crate) authority: EnrolmentAuthority,
    pub(crate) codec: Codec,
    pub(crate) config: Arc<ControllerConfig>,
    pub(crate) registry: Registry,
    pub(crate) alerts: Vec<AlertSource>,
    /// Events from before the start.
    pub(crate) saved: SavedEvents,

    pub(crate) soak_intervals: SoakIntervals,
    pub(crate) patience: Patience,
}

pub(crate) struct Controller {
    pub(crate) node: Node,
    pub(crate) serving: Serving,
    pub(crate) publisher: Arc<ListPublisher>,
    pub(crate) leader: Leader,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) tasks: Tasks,
    pub(crate) security: Security,
    pub(crate) feed: Arc<EventFeed>,
    pub(crate) inspector: Inspector,
    pub(crate) config: Arc<ControllerConfig>,
    traces: Traces,
    pub(crate) audit: Audit,
    pub(super) sessions: Sessions,
    registrar: Registrar,
    endorsing: Arc<ListSigner>,
    pub(crate) enroller: Enroller,
    upgrade: Arc<Upgrade>,
    rate_limits: Arc<RateLimits>,
    /// Held while the membership or the feature level changes.
    turns: Turns,
}

impl Controller {
    /// Creates the services, and starts their tasks, which run until the foundation's tasks are stopped.
    pub(crate) fn start(mut foundation: Foundation) -> Self {
        let (node, events, metrics) = (foundation.node, foundation.events, foundation.metrics);
        let (tasks, security, config) = (foundation.tasks, foundation.security, foundation.config);
        let publisher = ListPublisher::new(foundation.codec, events.clone(), metrics.clone());
        let serving = Serving::new(node.clone(), publisher.clone(), events.clone());
        let leader = Leader::new(serving.clone(), security.clone());
        let feed = Arc::new(EventFeed::new(foundation.saved.archive, foundation.alerts));
        let audit_files = Files::of(&config.data_dir).audit;
        let audit = Audit::new(node.clone(), feed.clone(), tasks.clone(), audit_files);
        let (rate_limits, turns) = (Arc::new(RateLimits::default()), Turns::default());
        let endorsed = (security.store().cloned(), SideFile::endorsed(&config.data_dir));
        let endorsing = ListSigner::new(serving.clone(), publisher.clone(), events.clone(), endorsed);
        let sessions = Sessions {
            serving: serving.clone(),
            publisher: publisher.clone(),
            config: config.clone(),
            certificates: Certificates::new(node.clone(), security.clone(), config.certificates),
            applications: Applications::new(&config, publisher.clone()),
            lost_after: foundation.patience.router_lost,
        };
        gauges::register(&mut foundation.registry, leader.clone(), sessions.clone());
        let (queue, traces) = (Arrivals::default(), Traces::start(&config, &tasks));
        let registrar = Registrar::start(leader.clone(), metrics.clone(), queue.clone(), traces.clone(), &tasks);
        let controller = Self {
            inspector: Inspector::new(sessions.clone(), security.clone(), foundation.registry),
            registrar,
            endorsing: Arc::new(endorsing),
            enroller: Enroller {
                leader: leader.clone(),
                serving: serving.clone(),
                publisher: publisher.clone(),
                authority: foundation.authority,
                certificates: sessions.certificates.clone(),
                rate_limits: rate_limits.clone(),
                events: events.clone(),
                metrics: metrics.clone(),
                audit: audit.clone(),
            },
            upgrade: Arc::new(Upgrade {
                leader: leader.clone(),
                serving: serving.clone(),
                events: events.clone(),
                metrics: metrics.clone(),
                audit: audit.clone(),
                turns: turns.clone(),
                soak: Soak::new(config.finalize_after),
                intervals: foundation.soak_intervals,
            }),
            node,
            serving,
            publisher,
            leader,
            events,
            metrics,
            tasks,
            security,
            feed,
            audit,
            rate_limits,
            turns,
            sessions,
            traces,
            config,
        };
        controller.start_tasks(queue, foundation.saved.members, foundation.patience);
        controller
    }

    fn watch_links(&self) {
        let broken_links = follower_links::follow(self.leader.clone(), self.events.clone());
        self.tasks.follow("links", broken_links);
        let tls_failures = report_tls_failures(self.serving.clone(), self.security.clone(), self.events.clone());
        self.tasks.follow("TLS failures", tls_failures);
    }

    fn start_tasks(&self, arrivals: Arrivals, reported: Vec<EventRecord>, patience: Patience) {
        let Self {
            node,
            serving,
            publisher,
            leader,
            events,
            metrics,
            tasks,
            ..
        } = self;
        self.start_checks();
        let other_epochs = OtherEpochs::default();
        let checks = Checks {
            serving: serving.clone(),
            sessions: self.sessions.clone(),
            events: events.clone(),
            metrics: metrics.clone(),
            addresses: self.inspector.addresses.clone(),
            other_epochs: other_epochs.clone(),
            reported,
            patience,
            arrivals,
        };
        tasks.follow("list publication", self.endorsing.clone().follow());
        tasks.follow("endorsements", self.endorsing.clone().follow_exchange());
        tasks.follow(
            "list defects",
            following::defects(node.clone(), events.clone(), metrics.clone()),
        );
        tasks.follow("leaders", following::leaders(serving.clone(), events.clone()));
        tasks.follow(
            "catch up",
            following::changes(serving.clone(), leader.clone(), events.clone()),
        );
        tasks.follow(
            "duplicate sessions",
            duplicate_sessions::follow(node.clone(), publisher.clone()),
        );
        tasks.follow("forgotten routers", forgotten::follow(node.clone(), publisher.clone()));
        tasks.follow("bans", bans::follow(node.clone(), publisher.clone()));
        tasks.follow(
            "remote alerts",
            remote_alerts::follow(node.clone(), self.sessions.clone(), self.feed.clone()),
        );
        tasks.follow("event file", self.event_saver().follow());
        tasks.follow("findings", checks.follow());
        tasks.follow("upgrades", self.upgrade.clone().follow());
        tasks.follow("removal", removal::follow(serving.clone()));
        tasks.follow("addresses", self.inspector.addresses.clone().follow());
        tasks.follow(
            "other epochs",
            epochs::follow(node.clone(), self.config.data_dir.clone(), other_epochs),
        );
        tasks.follow(
            "placement",
            placement::follow(self.membership_changes(), patience.steady, events.clone()),
        );
        self.watch_links();
        tasks.follow("crowding", crowding::follow(self.sessions.clone()));
        tasks.follow(
            "invitations",
            invited::follow(self.membership_changes(), events.clone()),
        );
        if let Some(backup) = self.config.backup.clone() {
            let name = self.config.name.clone();
            tasks.follow(
                "backups",
                backup::follow(leader.clone(), backup, name, events.clone(), metrics.clone()),
            );
        }
    }

    fn start_checks(&self) {
        let checker = &self.sessions.applications.checker;
        self.tasks.follow("primaries", checker.clone().save_primaries());
        let deciding = deciding::follow(
            checker.clone(),
            self.publisher.clone(),
            self.node.clone(),
            self.events.clone(),
        );
        self.tasks.follow("checks", deciding);
        self.tasks
            .follow("verdicts", checker.clone().announce(self.publisher.clone()));
    }

    pub(crate) fn router_service(&self, timeouts: SessionTimeouts) -> RouterService {
        RouterService(Arc::new(Routers {
            serving: self.serving.clone(),
            registrar: self.registrar.clone(),
            publisher: self.publisher.clone(),
            feed: self.feed.clone(),
            rate_limits: self.rate_limits.clone(),
            metrics: self.metrics.clone(),
            tasks: self.tasks.clone(),
            traces: self.traces.clone(),
            certificates: self.sessions.certificates.clone(),
            applications: self.sessions.applications.clone(),
            timeouts,
        }))
    }

    fn membership_changes(&self) -> MembershipChanges {
        MembershipChanges {
            leader: self.leader.clone(),
            sessions: self.sessions.clone(),
            endorsing: self.endorsing.clone(),
            audit: self.audit.clone(),
            turns: self.turns.clone(),
            tasks: self.tasks.clone(),
        }
    }

    pub(crate) fn admin_service(&self) -> AdminService {
        AdminService {
            leader: self.leader.clone(),
            statuses: Arc::default(),
            status: ClusterStatus {
                serving: self.serving.clone(),
                sessions: self.sessions.clone(),
            },
            sessions: self.sessions.clone(),
            events: self.cluster_events(),
            membership: self.membership_changes(),
            fleet: Fleet::new(self.sessions.clone()),
            inspector: self.inspector.clone(),
            enroller: self.enroller.clone(),
            upgrade: self.upgrade.clone(),
            snapshots: Snapshots::new(self.leader.clone(), self.tasks.clone()),
            audit: self.audit.clone(),
            tasks: self.tasks.clone(),
        }
    }

    pub(crate) fn relay_service(&self) -> RelayService {
        RelayService {
            serving: self.serving.clone(),
            registrar: self.registrar.clone(),
            enroller: self.enroller.clone(),
            sessions: self.sessions.clone(),
            events: self.cluster_events(),
            endorsing: self.endorsing.clone(),
            upgrade: self.upgrade.clone(),
        }
    }

    pub(crate) fn event_saver(&self) -> EventSaver {
        EventSaver {
            node: self.node.clone(),
            own: self.events.clone(),
            feed: self.feed.clone(),
            file: Files::of(&self.config.data_dir).events,
        }
    }

    fn cluster_events(&self) -> ClusterEvents {
        ClusterEvents::new(
            self.serving.clone(),
            self.events.clone(),
            self.feed.clone(),
            self.tasks.clone(),
        )
    }
}
