//! A controller's configuration: as written ([`ControllerFile`]), as validated ([`ControllerConfig`]), and
//! [`ControllerFile::validate`] between the two. It does not know where a value came from, and opens nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, ControllerName, Zone};
use pilothouse_domain::services::{ServiceAddresses, ServiceName};
use pilothouse_domain::timing::{Profile, Timing};
use pilothouse_ops::config::{AlertsConfig, AlertsFile, InvalidConfig, Log, LogFile};
use pilothouse_tls::{ControllerTlsFile, TlsConfig};

mod backup;
mod certificates;
mod services;
mod traces;
mod validation;

pub use backup::{BACKUP_EVERY_MAX, BACKUP_EVERY_MIN, BACKUPS_MAX, BackupConfig, BackupFile};
pub use certificates::{CertificatesConfig, CertificatesFile};
pub use pilothouse_balancer_checks::config::check_keys::UnstorableCheck;
pub use pilothouse_balancer_checks::config::stored_checks::STORED_CHECK_BYTES_MAX;
pub use pilothouse_balancer_checks::config::{Check, CheckFile};
pub use pilothouse_raft::InitialMember;
pub use traces::{TracesConfig, TracesFile};

/// Default listen address of each service.
pub const DEFAULT_LISTEN: [(&str, &str); 4] = [
    ("peer", "127.0.0.1:7001"),
    ("router", "127.0.0.1:7002"),
    ("admin", "127.0.0.1:7003"),
    ("http", "127.0.0.1:7004"),
];
/// Shortest heartbeat interval. It is also the deadline of a call between peers, and shorter ones fail under load.
pub const HEARTBEAT_MS_MIN: u64 = 100;
/// An election waits for at least this many missed heartbeats.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;
/// Longest election timeout: with a longer one, a lost leader is noticed too late to be useful.
pub const ELECTION_MS_MAX: u64 = 60_000;
/// Longest wait before an upgrade is finalized automatically: 90 days. Without such a wait, it never is.
pub const FINALIZE_AFTER_MAX: Duration = Duration::from_secs(90 * 24 * 3_600);
/// Longest time over which a stopping controller sends its routers to others.
pub const DRAIN_MAX: Duration = Duration::from_secs(300);
/// Fewest log entries between two snapshots.
pub const SNAPSHOT_EVERY_ENTRIES_MIN: u64 = 10;

/// The configuration as written: the TOML file, overlaid by the environment and flags. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ControllerFile {
    /// Readable name; unique in the cluster.
    pub name: Option<String>,
    /// Raft id; only together with `initial_members`.
    pub id: Option<u64>,
    /// Directory of the log, votes and snapshots.
    pub data_dir: Option<PathBuf>,
    /// The controllers that form the new cluster; the same list on all of them.
    pub initial_members: Option<Vec<InitialMemberFile>>,
    /// Whether this controller waits, blank, until `pilothouse cluster add` adds it.
    pub join: Option<bool>,
    /// Site or region; routers with the same zone prefer this controller.
    pub zone: Option<String>,
    /// Host names under which browsers open the dashboard, besides the advertised ones and `localhost`.
    pub dashboard_hosts: Vec<String>,
    pub listen: ListenFile,
    /// Addresses at which others reach it; absent ones are derived from `listen`.
    pub advertise: AdvertiseFile,
    /// Unix socket for operators on this host.
    pub admin_socket: Option<PathBuf>,
    /// Most seconds over which a stopping controller sends its routers to others.
    pub drain_s: Option<u64>,
    /// Certificates, or plain text.
    pub tls: ControllerTlsFile,
    pub raft: RaftFile,
    pub upgrade: UpgradeFile,
    pub backup: BackupFile,
    pub alerts: AlertsFile,
    pub traces: TracesFile,
    pub log: LogFile,
    /// Applications on this host, by name, each with its addresses as `HOST:PORT`. Routers receive them in the list.
    pub services: BTreeMap<String, Vec<String>>,
    pub certificates: CertificatesFile,
    /// How to check the addresses of each service; the same on all controllers.
    pub checks: BTreeMap<String, CheckFile>,
}

/// One founding member, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialMemberFile {
    pub id: u64,
    pub name: String,
    /// Its peer address, as `https://HOST:PORT`.
    pub peer: String,
}

/// Listen addresses, as written: `HOST:PORT`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenFile {
    /// Listen address for other controllers.
    pub peer: Option<String>,
    /// Listen address for routers.
    pub router: Option<String>,
    /// Listen address for operators.
    pub admin: Option<String>,
    /// Listen address for probes and metrics.
    pub http: Option<String>,
}

/// Advertised addresses, as written: `https://HOST:PORT` each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseFile {
    pub peer: Vec<String>,
    /// To routers; the published list contains these.
    pub router: Vec<String>,
    /// To operators, and to controllers that forward their requests.
    pub admin: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftFile {
    /// Profile of the network: `local` or `far`. The values below override those of the profile.
    pub profile: Option<String>,
    pub heartbeat_ms: Option<u64>,
    /// Shortest time without a leader before an election.
    pub election_min_ms: Option<u64>,
    /// Longest time without a leader before an election.
    pub election_max_ms: Option<u64>,
    pub snapshot_every_entries: Option<u64>,
    /// Leadership moves to the healthy voter with the highest priority.
    pub priority: Option<u32>,
}

impl RaftFile {
    /// The timeouts that follow from the profile and from the keys that are set, whether or not they are valid.
    pub fn times(&self) -> RaftTimes {
        validation::raft(self, &mut Default::default())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UpgradeFile {
    /// Seconds for which every controller must have run the newer version before an upgrade is finalized automatically.
    pub finalize_after_s: Option<u64>,
}

/// The validated configuration: every relation between the values holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerConfig {
    pub name: ControllerName,
    pub data_dir: PathBuf,
    pub bootstrap: Bootstrap,
    pub listen: Listen,
    /// Addresses at which others reach it. If the list for a port is empty, the address of its bound listener is used.
    pub advertise: Advertise,
    pub admin_socket: Option<PathBuf>,
    pub tls: TlsConfig,
    pub raft: RaftTimes,
    /// For how long nothing must have blocked an upgrade before the leader raises the feature level by itself; `None`
    /// leaves that to an operator.
    pub finalize_after: Option<Duration>,
    /// Longest time over which this controller, when it stops, sends its routers to others.
    pub drain: Duration,
    pub backup: Option<BackupConfig>,
    pub alerts: Vec<AlertsConfig>,
    pub traces: Option<TracesConfig>,
    pub zone: Option<Zone>,
    /// Leadership moves to the healthy voter with the highest priority. The default is 0.
    pub priority: u32,
    pub dashboard_hosts: Vec<String>,
    pub log: Log,
    /// Applications on this host. The leader publishes them from feature level 7 on.
    pub services: ServiceAddresses,
    pub certificates: CertificatesConfig,
    pub checks: BTreeMap<ServiceName, Check>,
}

/// How a controller becomes a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// It founds the cluster together with the other initial members.
    Found {
        id: ControllerId,
        /// All initial members, itself included, ordered by id.
        members: Vec<InitialMember>,
    },
    /// It waits until an operator adds it.
    Join,
}

/// Listen addresses of its services. Port 0 lets the system choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen {
    pub peer: SocketAddr,
    pub router: SocketAddr,
    pub admin: SocketAddr,
    pub http: SocketAddr,
}

/// Addresses at which others reach it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advertise {
    pub peer: Vec<Endpoint>,
    pub router: Vec<Endpoint>,
    pub admin: Vec<Endpoint>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimes {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub snapshot_every_entries: u64,
}

impl ControllerConfig {
    /// The settings as text. Keys and credentials are only named by their files. The command `backup.after_save` and
    /// the path of an Alertmanager's URL may contain a secret, so they are hidden.
    pub(crate) fn without_secrets(&self) -> String {
        let mut shown = self.clone();
        let command = shown.backup.as_mut().and_then(|backup| backup.after_save.as_mut());
        for text in shown.alerts.iter_mut().map(|alerts| &mut alerts.prefix).chain(command) {
            *text = "(not shown)".to_owned();
        }
        format!("{shown:#?}\n")
    }
}

impl RaftTimes {
    /// The same without the interval of snapshots.
    pub const fn timing(self) -> Timing {
        let Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            ..
        } = self;
        Timing {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
        }
    }
}

impl Default for RaftTimes {
    fn default() -> Self {
        let Timing {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
        } = Profile::default().timing();
        Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            snapshot_every_entries: 20_000,
        }
    }
}

impl ControllerFile {
    /// Validates the configuration and resolves its defaults.
    pub fn validate(self) -> Result<ControllerConfig, InvalidConfig> {
        validation::validate(self)
    }
}

#[cfg(test)]
mod tests;
