//! Metrics that are read from Raft and from the sessions when they are scraped. Their names are stable.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::findings::usage;
use crate::applications::overview::Listed;
use crate::cluster::all_sessions::Sessions;
use crate::cluster::leader::Leader;
use crate::cluster::maintenance::{membership, tolerance};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::services::working::{AddressState, ServiceState};
use pilothouse_domain::state::LogPosition;

pub(crate) fn register(registry: &mut Registry, leader: Leader, sessions: Sessions) {
    let (node, registry) = (leader.node(), registry.sub_registry_with_prefix("pilothouse"));
    node.proposal_latency().register(
        registry,
        "raft_proposal",
        "Time until a proposal is applied or has failed",
    );
    node.apply_latency()
        .register(registry, "raft_apply", "Time to apply one log entry");
    node.sync_latency()
        .register(registry, "log_sync", "Time of one fsync of the log");
    registry.register_collector(Box::new(Gauges { leader, sessions }));
}

struct Gauges {
    leader: Leader,
    sessions: Sessions,
}

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gauges").finish_non_exhaustive()
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in self.raft() {
            encoder
                .encode_descriptor(name, help, None, MetricType::Gauge)?
                .encode_gauge(&value)?;
        }
        for (name, help, value) in self.single() {
            let Some(value) = value else { continue };
            encoder
                .encode_descriptor(name, help, None, MetricType::Gauge)?
                .encode_gauge(&value)?;
        }
        for (name, help, label, values) in self.labelled().into_iter().filter(|(.., values)| !values.is_empty()) {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (text, value) in values {
                family.encode_family(&[(label, text)])?.encode_gauge(&value)?;
            }
        }
        self.services(&mut encoder)
    }
}

/// Name, help, the name of the label, and the values by label.
type Family = (&'static str, &'static str, &'static str, BTreeMap<String, u64>);

/// Name, help, and how the value is read.
type AddressGauge = (&'static str, &'static str, fn(&Listed) -> u64);

const BY_ADDRESS: [AddressGauge; 4] = [
    (
        "service_address_working",
        "1 if the address of a service is known to work; only on the leader",
        |one| (one.state == AddressState::Working).into(),
    ),
    (
        "service_address_failing",
        "1 if the address is in service, and fails its check or is unreachable; only on the leader",
        |one| (one.state.is_faulty() && !one.evidence.drained).into(),
    ),
    (
        "service_address_routers_down",
        "Routers that cannot connect to the address; only on the leader",
        |one| one.evidence.down,
    ),
    (
        "service_address_connections",
        "Forwarded connections to the address; only on the leader",
        |one| one.evidence.connections,
    ),
];

impl Gauges {
    fn services(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let overview = self.sessions.applications.overview.lock();
        if overview.services.is_empty() {
            return Ok(());
        }
        let mut family = encoder.encode_descriptor(
            "service_down",
            "1 if no address of the service works; only on the leader",
            None,
            MetricType::Gauge,
        )?;
        for service in &overview.services {
            let is_down = u64::from(service.state == ServiceState::Down);
            family
                .encode_family(&[("service", service.name.as_str())])?
                .encode_gauge(&is_down)?;
        }
        for (name, help, value) in BY_ADDRESS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for service in &overview.services {
                for one in &service.addresses {
                    let labels = [
                        ("service", service.name.to_string()),
                        ("address", one.address.to_string()),
                    ];
                    family.encode_family(&labels)?.encode_gauge(&value(one))?;
                }
            }
        }
        Ok(())
    }

    fn raft(&self) -> [(&'static str, &'static str, u64); 9] {
        let (node, leader) = (self.leader.node(), self.sessions.serving.leader().leader);
        let (raft, index) = (node.status(), |at: Option<LogPosition>| at.map_or(0, |at| at.index));
        [
            (
                "raft_leader",
                "Id of the known leader, or 0",
                leader.map_or(0, ControllerId::get),
            ),
            ("raft_has_leader", "1 while a leader is known", leader.is_some().into()),
            ("raft_leads", "1 while this controller leads", raft.leads().into()),
            ("raft_term", "Raft term", raft.term),
            (
                "raft_last_log_index",
                "Index of the last log entry",
                raft.last_log.unwrap_or(0),
            ),
            (
                "raft_committed_index",
                "Highest known committed index",
                index(raft.committed),
            ),
            ("raft_applied_index", "Last applied index", index(raft.applied)),
            (
                "raft_purged_index",
                "Index of the last purged log entry",
                index(raft.purged),
            ),
            (
                "snapshots_without_room",
                "Snapshots of the log that were skipped since the start because the disk was too full",
                node.skipped_snapshots(),
            ),
        ]
    }

    /// A value that is unknown is absent.
    fn single(&self) -> [(&'static str, &'static str, Option<f64>); 6] {
        let node = self.leader.node();
        let leads = node.status().leads();
        let spare = leads.then(|| tolerance(&node.read(membership), &self.leader.present()).into());
        let converged = self
            .sessions
            .publisher
            .history()
            .first()
            .and_then(|list| list.converged_ms);
        let committed = self.sessions.serving.committed().map(|version| version.index as f64);
        [
            (
                "failure_tolerance",
                "Voters that may fail before writes stop; only on the leader",
                spare,
            ),
            (
                "snapshot_age_seconds",
                "Age of the newest snapshot",
                node.snapshot_age().map(|age| age.as_secs_f64()),
            ),
            (
                "log_live_bytes",
                "Size of the log entries that are not purged",
                Some(node.log_bytes() as f64),
            ),
            (
                "log_disk_bytes",
                "Size of the files of the log",
                Some(node.log_file_bytes() as f64),
            ),
            (
                "list_committed_index",
                "Index of the committed list, whether it is published or not",
                committed,
            ),
            (
                "list_convergence_seconds",
                "Time from the commit of the newest list to its last acknowledgement here",
                converged.map(|ms| ms as f64 / 1e3),
            ),
        ]
    }

    fn labelled(&self) -> [Family; 5] {
        let raft = self.leader.node().status();
        let lags = raft
            .members
            .keys()
            .filter_map(|id| Some((id.to_string(), raft.lag_entries(*id)?)))
            .collect();
        let mut protocols: BTreeMap<_, _> = ProtocolRange::SUPPORTED
            .versions()
            .map(|version| (version.get().to_string(), 0))
            .collect();
        let mut states = BTreeMap::from(["behind", "current", "ahead"].map(|state| (state.to_owned(), 0)));
        let committed = self.sessions.serving.committed();
        for session in self.sessions.publisher.sessions() {
            let held = session.held().map(|held| held.version);
            let state = if held == committed {
                "current"
            } else if held < committed {
                "behind"
            } else {
                "ahead"
            };
            *states.entry(state.to_owned()).or_default() += 1;
            *protocols.entry(session.protocol.get().to_string()).or_default() += 1;
        }
        let limits = usage(&self.sessions).into_iter();
        let (used, most) = limits
            .map(|(what, used, limit, _)| ((what.to_owned(), used), (what.to_owned(), limit)))
            .unzip();
        [
            (
                "raft_lag_entries",
                "Log entries that a member lacks; only on the leader",
                "member",
                lags,
            ),
            (
                "sessions_by_protocol",
                "Live sessions by negotiated protocol",
                "protocol",
                protocols,
            ),
            (
                "sessions_by_list",
                "Live sessions by their router's list, compared with the committed one",
                "state",
                states,
            ),
            ("limit_used", "Use of a named limit", "limit", used),
            ("limit_max", "A named limit", "limit", most),
        ]
    }
}
