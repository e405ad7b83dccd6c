//! Metrics that are read from Raft and from the sessions when they are scraped.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::findings::usage;
use crate::cluster::context::ControllerContext;
use crate::cluster::leader::Leader;
use crate::cluster::maintenance::{membership, tolerance};
use pilothouse_balancer_checks::overview::service::{ListedServer, Service};
use pilothouse_balancer_rules::judgement::{ServerState, ServiceState};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::state::LogPosition;
use pilothouse_ops::measuring::table::{Declared, Metric, Reading, Registry, Scraped, register_scraped};
use pilothouse_ops::{declared, scraped};
use pilothouse_raft::Node;

const PROPOSAL: Declared =
    declared!(Histogram "pilothouse_raft_proposal_seconds", "Time until a proposal is applied or has failed");
const APPLY: Declared = declared!(Histogram "pilothouse_raft_apply_seconds", "Time to apply one log entry");
const SYNC: Declared = declared!(Histogram "pilothouse_log_sync_seconds", "Time of one fsync of the log");

const GAUGES: &[Scraped<Source>] = scraped! {
    Gauge "pilothouse_raft_leader", "Id of the known leader, or 0" => |source| source.known_leader().map_or(0, ControllerId::get);
    Gauge "pilothouse_raft_has_leader", "1 while a leader is known" => |source| u64::from(source.known_leader().is_some());
    Gauge "pilothouse_raft_leads", "1 while this controller leads" => |source| u64::from(source.node().status().leads());
    Gauge "pilothouse_raft_term", "Raft term" => |source| source.node().status().term;
    Gauge "pilothouse_raft_last_log_index", "Index of the last log entry" => |source| source.node().status().last_log.unwrap_or(0);
    Gauge "pilothouse_raft_committed_index", "Highest known committed index" => |source| index(source.node().status().committed);
    Gauge "pilothouse_raft_applied_index", "Last applied index" => |source| index(source.node().status().applied);
    Gauge "pilothouse_raft_purged_index", "Index of the last purged log entry" => |source| index(source.node().status().purged);
    Gauge "pilothouse_snapshots_without_room",
        "Snapshots of the log that were skipped since the start because the disk was too full"
        => |source| source.node().skipped_snapshots();
    Gauge "pilothouse_failure_tolerance", "Voters that may fail before the controllers accept no more changes; only on the leader" => |source| source.tolerance();
    Gauge "pilothouse_snapshot_age_seconds", "Age of the newest snapshot"
        => |source| source.node().snapshot_age().map(|age| age.as_secs_f64());
    Gauge "pilothouse_log_live_bytes", "Size of the log entries that are not purged" => |source| source.node().log_bytes() as f64;
    Gauge "pilothouse_log_disk_bytes", "Size of the files of the log" => |source| source.node().log_file_bytes() as f64;
    Gauge "pilothouse_list_committed_index", "Index of the committed list, whether it is published or not"
        => |source| source.context.serving.committed().map(|version| version.index as f64);
    Gauge "pilothouse_list_convergence_seconds", "Time from the commit of the newest list to its last acknowledgement here"
        => |source| source.convergence_s();
    Gauge[member] "pilothouse_raft_lag_entries", "Log entries that a member lacks; only on the leader" => |source| source.lags();
    Gauge[protocol] "pilothouse_sessions_by_protocol", "Live sessions by negotiated protocol" => |source| source.by_protocol();
    Gauge[state] "pilothouse_sessions_by_list", "Live sessions by their router's list, compared with the committed one"
        => |source| source.by_list();
    Gauge[limit] "pilothouse_limit_used", "Use of a named limit"
        => |source| Reading::series(usage(&source.context).into_iter().map(|(what, used, ..)| ([what], used)));
    Gauge[limit] "pilothouse_limit_max", "A named limit"
        => |source| Reading::series(usage(&source.context).into_iter().map(|(what, _, most, _)| ([what], most)));
    Gauge[service] "pilothouse_service_down", "1 if a new client of the service would fail; on the leader, or on each voter without one"
        => |source| source.by_service(|service| (service.health.state == ServiceState::Down).into());
    Gauge[service, address] "pilothouse_service_address_working",
        "1 if the address of a service is known to work; on the same controllers"
        => |source| source.by_address(|server| (server.state == ServerState::Working).into());
    Gauge[service, address] "pilothouse_service_address_failing",
        "1 if the address is in service, and fails its check, is unreachable or is mute; on the same controllers"
        => |source| source.by_address(|server| (server.state.is_faulty() && server.facts.drain.is_none()).into());
    Gauge[service, address] "pilothouse_service_address_routers_down",
        "Routers that cannot connect to the address; on the same controllers"
        => |source| source.by_address(|server| server.facts.down);
    Gauge[service, address] "pilothouse_service_address_connections", "Forwarded connections to the address; on the same controllers"
        => |source| source.by_address(|server| server.connections);
    Gauge[service, address] "pilothouse_service_address_drained", "1 if the address or its host is drained; on the same controllers"
        => |source| source.by_address(|server| server.facts.drain.is_some().into());
    Gauge[service] "pilothouse_service_routers_cut_off",
        "Routers that can use no healthy server of a service that is not down; on the same controllers"
        => |source| source.by_service(|service| service.cut_off.as_ref().map_or(0, |group| group.count));
    Counter[service, address] "pilothouse_service_address_failures_total",
        "Times that the address has gone from passing its check to failing it; on each controller"
        => |source| Reading::series(source.context.applications.checker.failures());
};

pub(crate) fn register(registry: &mut Registry, leader: Leader, context: ControllerContext) {
    let node = leader.node();
    Metric::register(&node.proposal_latency().clone(), registry, &PROPOSAL);
    Metric::register(&node.apply_latency().clone(), registry, &APPLY);
    Metric::register(&node.sync_latency().clone(), registry, &SYNC);
    register_scraped(registry, Source { leader, context }, GAUGES);
}

pub(crate) fn declared_metrics() -> impl Iterator<Item = Declared> {
    [PROPOSAL, APPLY, SYNC]
        .into_iter()
        .chain(GAUGES.iter().map(|(declared, _)| *declared))
}

fn index(at: Option<LogPosition>) -> u64 {
    at.map_or(0, |at| at.index)
}

/// What the metrics are read from.
struct Source {
    leader: Leader,
    context: ControllerContext,
}

impl Source {
    fn node(&self) -> &Node {
        self.leader.node()
    }

    fn known_leader(&self) -> Option<ControllerId> {
        self.context.serving.leader().leader
    }

    /// The failure tolerance; `None` unless this controller leads.
    fn tolerance(&self) -> Option<f64> {
        let leads = self.node().status().leads();
        leads.then(|| tolerance(self.node(), &self.node().read(membership), &self.leader.present()).into())
    }

    fn convergence_s(&self) -> Option<f64> {
        Some(self.context.publisher.history().first()?.converged_ms? as f64 / 1e3)
    }

    fn lags(&self) -> Reading {
        let raft = self.node().status();
        Reading::series(
            raft.members
                .keys()
                .filter_map(|id| Some(([id], raft.lag_entries(*id)?))),
        )
    }

    fn by_protocol(&self) -> Reading {
        let mut counts: BTreeMap<_, _> = ProtocolRange::SUPPORTED
            .versions()
            .map(|version| ([version.get()], 0))
            .collect();
        for session in self.context.publisher.sessions() {
            *counts.entry([session.protocol.get()]).or_default() += 1;
        }
        Reading::series(counts)
    }

    fn by_list(&self) -> Reading {
        let committed = self.context.serving.committed();
        let mut counts = BTreeMap::from([(["behind"], 0), (["current"], 0), (["ahead"], 0)]);
        for session in self.context.publisher.sessions() {
            let held = session.held().map(|held| held.version);
            let state = match held.partial_cmp(&committed) {
                Some(Ordering::Equal) => "current",
                Some(Ordering::Less) => "behind",
                _ => "ahead",
            };
            *counts.entry([state]).or_default() += 1;
        }
        Reading::series(counts)
    }

    /// One value for each service in the overview. `admin::placement` refreshes the overview on the leader, and on each
    /// voter while there is no leader. On other controllers it is empty.
    fn by_service(&self, value: fn(&Service) -> u64) -> Reading {
        let overview = self.context.applications.overview.lock();
        let services = overview.services.iter();
        Reading::series(services.map(|service| ([&service.name], value(service))))
    }

    /// One value for each server of each service in the same overview.
    fn by_address(&self, value: fn(&ListedServer) -> u64) -> Reading {
        let mut series = Vec::new();
        for service in &self.context.applications.overview.lock().services {
            for server in &service.addresses {
                series.push(([service.name.to_string(), server.address.to_string()], value(server)));
            }
        }
        Reading::series(series)
    }
}
