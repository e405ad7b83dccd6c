//! Creates the services of a controller, and starts their background tasks. The diagram shows what each of them uses.
//! Most of them reach `Serving` and `ListPublisher` through the `ControllerContext`.
//!
//! ```text
//! Node ── Serving ── Leader ─┬─ Registrar, Enroller          routers register and get certificates
//!  │         │               ├─ MembershipChanges, Upgrade   operators change the cluster
//!  │         │               └─ Snapshots
//!  │      ListSigner ── ListPublisher                         routers follow the list
//!  └─ ClusterStatus, Fleet, ClusterEvents, Inspector, Audit  operators see the cluster
//! ```

use std::sync::Arc;

use prometheus_client::registry::Registry;

use super::relay::RelayService;
use crate::admin::backup;
use crate::admin::backup::Snapshots;
use crate::admin::cluster_status::ClusterStatus;
use crate::admin::fleet::FleetCounter;
use crate::admin::membership::{MembershipChanges, RollbackGuard, Turns, invited};
use crate::admin::placement;
use crate::admin::registry;
use crate::admin::service::AdminService;
use crate::admin::upgrade::Upgrade;
use crate::admin::upgrade::watching::{Soak, SoakIntervals};
use crate::balancing::Applications;
use crate::balancing::checker::deciding;
use crate::cluster::certificates::Certificates;
use crate::cluster::context::ControllerContext;
use crate::cluster::crowding;
use crate::cluster::endorsing::ListSigner;
use crate::cluster::leader::Leader;
use crate::cluster::serving::{Serving, Stage};
use crate::cluster::{following, removal};
use crate::config::ControllerConfig;
use crate::events::audit::Audit;
use crate::events::cluster_events::ClusterEvents;
use crate::events::feed::{EventFeed, SavedEvents};
use crate::events::remote_alerts;
use crate::events::store::{EventSaver, Files};
use crate::health::epochs;
use crate::health::epochs::OtherEpochs;
use crate::health::findings::{Arrivals, CheckInput, Patience};
use crate::health::follower_links;
use crate::health::gauges;
use crate::health::inspection::Inspector;
use crate::health::taken_addresses::report_taken_addresses;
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
use crate::transport::rate_limits::RateLimits;
use crate::transport::tasks::Tasks;
use pilothouse_ops::alerts::AlertSource;
use pilothouse_ops::events::{EventRecord, Events};
use pilothouse_raft::Node;
use pilothouse_rpc::list_codec::Codec;
use pilothouse_storage::SideFile;
use pilothouse_tls::Security;
use pilothouse_tls::enrolment::enrol::EnrolmentAuthority;

/// The components that the services use.
pub(crate) struct Foundation {
    pub(crate) node: Node,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) tasks: Tasks,
    pub(crate) security: Security,
    /// Signs the certificates of routers that enroll.
    pub(crate) authority: EnrolmentAuthority,
    /// Encodes the lists for routers.
    pub(crate) codec: Codec,
    pub(crate) config: Arc<ControllerConfig>,
    pub(crate) registry: Registry,
    /// A handle for each Alertmanager, through which the alerts of routers are sent.
    pub(crate) alerts: Vec<AlertSource>,
    /// Events from before the start.
    pub(crate) saved: SavedEvents,

    /// Intervals at which the leader compares the members' states, and checks whether an upgrade can be finalized.
    pub(crate) soak_intervals: SoakIntervals,
    /// How long a problem must last before it is reported.
    pub(crate) patience: Patience,
}

/// The parts of a running controller. `ports` calls its methods to get the gRPC services.
pub(crate) struct Controller {
    pub(crate) node: Node,
    pub(crate) leader: Leader,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) tasks: Tasks,
    pub(crate) security: Security,
    /// The events that this controller keeps besides its own, such as those that routers report.
    pub(crate) feed: Arc<EventFeed>,
    pub(crate) inspector: Inspector,
    traces: Traces,
    pub(crate) audit: Audit,
    pub(crate) context: ControllerContext,
    registrar: Registrar,
    registry: registry::Registry,
    /// Signs each list, and publishes it once enough controllers have signed it.
    endorsing: Arc<ListSigner>,
    pub(crate) enroller: Enroller,
    upgrade: Arc<Upgrade>,
    rate_limits: Arc<RateLimits>,
    /// Held while the membership or the feature level changes.
    turns: Turns,
    rollback: RollbackGuard,
}

impl Foundation {
    /// Creates the publisher of the list, and what decides whether and how its sessions are served.
    fn context(&self) -> ControllerContext {
        let publisher = ListPublisher::new(self.codec.clone(), self.events.clone(), self.metrics.clone());
        ControllerContext {
            serving: Serving::new(self.node.clone(), publisher.clone(), self.events.clone()),
            config: self.config.clone(),
            certificates: Certificates::new(self.node.clone(), self.security.clone(), self.config.certificates),
            applications: Applications::new(&self.config, publisher.clone()),
            lost_after: self.patience.router_lost,
            publisher,
        }
    }

    fn list_signer(&self, context: &ControllerContext) -> ListSigner {
        ListSigner::new(
            context.serving.clone(),
            context.publisher.clone(),
            self.events.clone(),
            self.security.store().cloned(),
            SideFile::endorsed(&self.config.data_dir),
        )
    }
}

impl Controller {
    /// Creates the services, and starts their tasks, which run until the foundation's tasks are stopped.
    pub(crate) fn start(mut foundation: Foundation) -> Self {
        let context = foundation.context();
        let leader = Leader::new(context.serving.clone(), foundation.security.clone());
        let endorsing = foundation.list_signer(&context);
        let Foundation {
            node,
            events,
            metrics,
            tasks,
            config,
            ..
        } = foundation;
        let feed = Arc::new(EventFeed::new(foundation.saved.archive, foundation.alerts));
        let audit_files = Files::of(&config.data_dir).audit;
        let audit = Audit::new(node.clone(), feed.clone(), tasks.clone(), audit_files);
        let rate_limits = Arc::new(RateLimits::default());
        let turns = Turns::default();
        gauges::register(&mut foundation.registry, leader.clone(), context.clone());
        // The registrar counts new routers in `arrivals`, and the task "findings" reports them as an event.
        let arrivals = Arrivals::default();
        let traces = Traces::start(&config, &tasks);
        let registrar = Registrar::start(
            leader.clone(),
            metrics.clone(),
            arrivals.clone(),
            traces.clone(),
            &tasks,
        );
        let controller = Self {
            inspector: Inspector::new(context.clone(), foundation.security.clone(), foundation.registry),
            registrar,
            registry: registry::Registry::start(context.clone(), &tasks),
            endorsing: Arc::new(endorsing),
            enroller: Enroller {
                leader: leader.clone(),
                context: context.clone(),
                authority: foundation.authority,
                rate_limits: rate_limits.clone(),
                events: events.clone(),
                metrics: metrics.clone(),
                audit: audit.clone(),
            },
            upgrade: Arc::new(Upgrade {
                leader: leader.clone(),
                serving: context.serving.clone(),
                events: events.clone(),
                metrics: metrics.clone(),
                audit: audit.clone(),
                turns: turns.clone(),
                soak: Soak::new(config.finalize_after),
                intervals: foundation.soak_intervals,
            }),
            node,
            leader,
            events,
            metrics,
            tasks,
            security: foundation.security,
            feed,
            audit,
            rate_limits,
            turns,
            rollback: RollbackGuard::default(),
            context,
            traces,
        };
        controller.start_tasks(arrivals, foundation.saved.members, foundation.patience);
        controller
    }

    /// `reported` has the conditions about members and routers that were active when the last process of this
    /// controller ended.
    fn start_tasks(&self, arrivals: Arrivals, reported: Vec<EventRecord>, patience: Patience) {
        // The task "other epochs" stores here which controllers run this cluster in another epoch, as after a recovery.
        let other_epochs = OtherEpochs::default();
        // `CheckInput` looks for problems of the cluster itself. The health checks of services are those of `start_checks`.
        let checks = CheckInput {
            context: self.context.clone(),
            events: self.events.clone(),
            metrics: self.metrics.clone(),
            addresses: self.inspector.addresses.clone(),
            other_epochs: other_epochs.clone(),
            reported,
            patience,
            arrivals,
        };
        self.start_checks();
        self.start_following_the_log();
        self.start_watching_the_cluster(checks, other_epochs);
        self.start_maintenance(patience);
    }

    /// Starts the tasks that react to what Raft applies.
    fn start_following_the_log(&self) {
        let Self {
            node, events, tasks, ..
        } = self;
        let ControllerContext { serving, publisher, .. } = &self.context;
        tasks.spawn_until_stop("list publication", self.endorsing.clone().publish_applied_lists());
        tasks.spawn_until_stop("endorsements", self.endorsing.clone().keep_exchanging());
        let defects = following::defects(node.clone(), events.clone(), self.metrics.clone());
        tasks.spawn_until_stop("list defects", defects);
        tasks.spawn_until_stop("leaders", following::leaders(serving.clone(), events.clone()));
        // This task also marks the controller as caught up, which it normally must be before it serves routers.
        let changes = following::catch_up_then_report_changes(serving.clone(), self.leader.clone(), events.clone());
        tasks.spawn_until_stop("catch up", changes);
        let duplicates = duplicate_sessions::end_duplicates(node.clone(), publisher.clone());
        tasks.spawn_until_stop("duplicate sessions", duplicates);
        let forgotten = forgotten::end_forgotten_sessions(node.clone(), publisher.clone());
        tasks.spawn_until_stop("forgotten routers", forgotten);
        tasks.spawn_until_stop("bans", bans::end_banned_sessions(node.clone(), publisher.clone()));
    }

    /// Starts the tasks that look for problems at intervals, and report them.
    fn start_watching_the_cluster(&self, checks: CheckInput, other_epochs: OtherEpochs) {
        let Self {
            node, events, tasks, ..
        } = self;
        let serving = &self.context.serving;
        let alerts = remote_alerts::locate_routers(node.clone(), self.context.clone(), self.feed.clone());
        tasks.spawn_until_stop("remote alerts", alerts);
        tasks.spawn_until_stop("event file", self.event_saver().save_regularly());
        tasks.spawn_until_stop("findings", checks.run_regularly());
        tasks.spawn_until_stop("upgrades", self.upgrade.clone().check_regularly());
        tasks.spawn_until_stop("removal", removal::ask_whether_removed(serving.clone()));
        tasks.spawn_until_stop("addresses", self.inspector.addresses.clone().check_regularly());
        let epochs = epochs::look_for_other_epochs(node.clone(), self.context.config.data_dir.clone(), other_epochs);
        tasks.spawn_until_stop("other epochs", epochs);
        let broken_links = follower_links::report_broken_links(self.leader.clone(), events.clone());
        tasks.spawn_until_stop("links", broken_links);
        let tls_failures = report_tls_failures(serving.clone(), self.security.clone(), events.clone());
        tasks.spawn_until_stop("TLS failures", tls_failures);
        let taken_addresses = report_taken_addresses(serving.clone(), self.security.clone(), events.clone());
        tasks.spawn_until_stop("taken addresses", taken_addresses);
    }

    /// Starts the tasks that act without an operator: they move leadership and sessions, admit invited controllers, and
    /// save backups.
    fn start_maintenance(&self, patience: Patience) {
        let Self { events, tasks, .. } = self;
        let placement = placement::keep_placement(self.membership_changes(), patience.steady, events.clone());
        tasks.spawn_until_stop("placement", placement);
        let crowding = crowding::redirect_routers_when_crowded(self.context.clone());
        tasks.spawn_until_stop("crowding", crowding);
        let invitations = invited::admit_and_promote(self.membership_changes(), events.clone());
        tasks.spawn_until_stop("invitations", invitations);
        if let Some(config) = self.context.config.backup.clone() {
            let name = self.context.config.name.clone();
            let data_dir = self.context.config.data_dir.clone();
            let metrics = self.metrics.clone();
            let backups = backup::save_on_schedule(self.snapshots(), config, name, data_dir, events.clone(), metrics);
            tasks.spawn_until_stop("backups", backups);
        }
    }

    fn snapshots(&self) -> Snapshots {
        let checker = self.context.applications.checker.clone();
        Snapshots::new(self.leader.clone(), checker, self.tasks.clone())
    }

    /// Starts the tasks of the services' health checks. They save which server is each service's primary, run the
    /// checks and decide on the verdicts, and wake the sessions when a verdict changes.
    fn start_checks(&self) {
        let checker = &self.context.applications.checker;
        self.tasks
            .spawn_until_stop("primaries", checker.clone().save_primaries());
        let serving = self.context.serving.clone();
        let deciding = deciding::run_checks(
            checker.clone(),
            self.context.publisher.clone(),
            self.node.clone(),
            Box::new(move || serving.stage() > Stage::CatchingUp),
            self.events.clone(),
        );
        self.tasks.spawn_until_stop("checks", deciding);
        self.tasks
            .spawn_until_stop("verdicts", checker.clone().announce(self.context.publisher.clone()));
    }

    pub(crate) fn router_service(&self, timeouts: SessionTimeouts) -> RouterService {
        RouterService(Arc::new(Routers {
            registrar: self.registrar.clone(),
            feed: self.feed.clone(),
            rate_limits: self.rate_limits.clone(),
            metrics: self.metrics.clone(),
            tasks: self.tasks.clone(),
            traces: self.traces.clone(),
            context: self.context.clone(),
            timeouts,
        }))
    }

    fn membership_changes(&self) -> MembershipChanges {
        MembershipChanges {
            leader: self.leader.clone(),
            context: self.context.clone(),
            endorsing: self.endorsing.clone(),
            audit: self.audit.clone(),
            turns: self.turns.clone(),
            rollback: self.rollback.clone(),
            tasks: self.tasks.clone(),
        }
    }

    pub(crate) fn admin_service(&self) -> AdminService {
        AdminService {
            leader: self.leader.clone(),
            statuses: Arc::default(),
            status: ClusterStatus {
                context: self.context.clone(),
            },
            context: self.context.clone(),
            events: self.cluster_events(),
            membership: self.membership_changes(),
            fleet: FleetCounter::new(self.context.clone()),
            registry: self.registry.clone(),
            inspector: self.inspector.clone(),
            enroller: self.enroller.clone(),
            upgrade: self.upgrade.clone(),
            snapshots: self.snapshots(),
            audit: self.audit.clone(),
            tasks: self.tasks.clone(),
        }
    }

    pub(crate) fn relay_service(&self) -> RelayService {
        RelayService {
            registrar: self.registrar.clone(),
            enroller: self.enroller.clone(),
            context: self.context.clone(),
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
            file: Files::of(&self.context.config.data_dir).events,
        }
    }

    fn cluster_events(&self) -> ClusterEvents {
        ClusterEvents::new(
            self.context.serving.clone(),
            self.events.clone(),
            self.feed.clone(),
            self.tasks.clone(),
        )
    }
}
