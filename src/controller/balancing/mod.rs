//! Connects the load balancer's health checks (`balancer/checks`) to this controller: to its list, its sessions, its
//! disk and the other members. No result enters the Raft log.
//!
//! ```text
//! list ── checks ─── verdicts ──> sessions ──> routers ── reports ──> sessions ── usage
//!            └──────────────── overview, of all controllers ─────────────────────────┘
//! ```
//!
//! A report is what a router's forwarders have seen of the servers, and `usage` sums up the reports.
//!
//! Terms: verdict in `guide/concepts.md`.

pub(crate) mod checker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::checker::Checker;
use crate::config::ControllerConfig;
use crate::list_publisher::ListPublisher;
use pilothouse_balancer_checks::overview::Overview;
use pilothouse_balancer_checks::overview::usage::Usage;
use pilothouse_domain::controller_list::{Catalog, ListVersion};
use pilothouse_domain::services::ServiceAddresses;
use pilothouse_proto::relay;
use pilothouse_proto::router::Forwarding;
use pilothouse_rpc::convert::verdicts::bounded;
use pilothouse_rpc::session::LiveSession;
use pilothouse_storage::SideFile;

/// The sums are kept for this long, multiplied by the number of sessions, before new reports cause another count.
const SUMS_LAST_PER_SESSION: Duration = Duration::from_micros(100);

/// This controller's services, its checks of them, and the sums of what its routers report about them.
pub(crate) struct Applications {
    pub(crate) checker: Arc<Checker>,
    /// The services in this controller's configuration file. The leader copies them into the list.
    services: Mutex<ServiceAddresses>,
    /// The overview from the last round of `admin/placement.rs`; empty while this controller follows a leader.
    pub(crate) overview: Mutex<Overview>,
    publisher: Arc<ListPublisher>,
    /// The sums of the routers' reports, with the list that they are for and the time of their count.
    sums: Mutex<(relay::Applications, Option<ListVersion>, Instant)>,
    /// Whether a report has arrived, or a session that counts has begun or ended, so that `sums` is out of date.
    has_new_reports: AtomicBool,
}

impl Applications {
    pub(crate) fn new(config: &ControllerConfig, publisher: Arc<ListPublisher>) -> Arc<Self> {
        let applications = Self {
            checker: Arc::new(Checker::new(SideFile::primaries(&config.data_dir))),
            services: Mutex::default(),
            overview: Mutex::default(),
            publisher,
            sums: Mutex::new((relay::Applications::default(), None, Instant::now())),
            has_new_reports: AtomicBool::new(false),
        };
        applications.configure(config);
        Arc::new(applications)
    }

    /// Applies the services and checks of a configuration. A check that has not changed keeps its verdicts.
    pub(crate) fn configure(&self, config: &ControllerConfig) {
        self.services.lock().clone_from(&config.services);
        self.checker.configured.send_if_modified(|checks| {
            let has_changed = *checks != config.checks;
            checks.clone_from(&config.checks);
            has_changed
        });
    }

    pub(crate) fn services(&self) -> ServiceAddresses {
        self.services.lock().clone()
    }

    /// Stores a router's report in its session, in place of the previous one, and marks the sums as out of date.
    pub(crate) fn report(&self, session: &LiveSession, report: Forwarding) {
        let report = Arc::new(bounded(report));
        session.hear(|facts| facts.forwarding = Some(report));
        self.has_new_reports.store(true, SeqCst);
    }

    /// Marks the sums as out of date, unless the router has no outputs and so does not count. This must be called after
    /// a session has begun or ended.
    pub(crate) fn mark_sums_outdated(&self, session: &LiveSession) {
        if session.read(|facts| facts.outputs.is_some()) {
            self.has_new_reports.store(true, SeqCst);
        }
    }

    /// This controller's contribution to the overview: the sums of its routers' reports, and the state of its checks.
    pub(crate) fn to_wire(&self) -> relay::Applications {
        let mut applications = self.sums();
        applications.ineffective = self.ineffective_checks();
        self.checker.describe(&mut applications);
        applications
    }

    /// The services whose checks do not do what their author meant, each with the reason.
    pub(crate) fn ineffective_checks(&self) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        let Some(newest) = self.publisher.newest() else {
            return found;
        };
        let listed = newest.held().list.services();
        let providers = listed.providers();
        for (name, check) in &self.checker.checks() {
            let is_own = self.services.lock().iter().any(|(own, _)| own == name);
            let is_defined = self.checker.definitions.lock().services.contains_key(name);
            let exists = is_own || is_defined || providers.contains_key(name) || listed.retired().contains(name);
            let flaw = if exists {
                check.flaw()
            } else {
                Some("there is no service with this name")
            };
            found.extend(flaw.map(|flaw| (name.to_string(), flaw.to_owned())));
        }
        found
    }

    /// The sums of the routers' reports. They are cached, so that a fleet at rest costs nothing.
    fn sums(&self) -> relay::Applications {
        let Some(newest) = self.publisher.newest() else {
            return relay::Applications::default();
        };
        let (sums, version, counted_at) = &mut *self.sums.lock();
        let lasts = SUMS_LAST_PER_SESSION * u32::try_from(self.publisher.occupied()).unwrap_or(u32::MAX);
        // `swap` clears the flag. It comes second, so that the flag stays set until a count is due.
        let is_due = counted_at.elapsed() >= lasts && self.has_new_reports.swap(false, SeqCst);
        if is_due || *version != Some(newest.held().list.version()) {
            let catalog = Catalog::of(&newest.held().list);
            let mut usage = Usage::new(&catalog, &self.checker.definitions.lock());
            for session in self.publisher.sessions() {
                // Only routers with outputs count. One without a report is too old to send any.
                if let Some(report) = session.read(|facts| facts.outputs.as_ref().map(|_| facts.forwarding.clone())) {
                    usage.add(session.router.as_str(), report.as_deref());
                }
            }
            *sums = usage.into_wire();
            *version = Some(newest.held().list.version());
            *counted_at = Instant::now();
        }
        sums.clone()
    }
}
