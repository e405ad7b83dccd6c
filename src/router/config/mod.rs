//! A router's configuration: [`RouterFile`] as written, [`RouterConfig`] as validated by [`RouterFile::validate`]. This
//! module neither reads nor opens files.
//!
//! Terms: seed in `guide/concepts.md`; data plane in `router/outputs/mod.rs`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, RouterId, Zone};
use pilothouse_ops::config::{AlertsConfig, AlertsFile, InvalidConfig, Log, LogFile};
use pilothouse_tls::{TlsConfig, TlsFile};

mod outputs;
mod validation;

pub use outputs::{Template, TemplateFile, TemplateSource};
pub use pilothouse_balancer_forwarder::config::{Forward, ForwardFile};

/// Most seeds of a router. More would not make it safer, and a search tries each of them.
pub const SEEDS_MAX: usize = 64;
/// Default number of sessions: an active one, and a warm spare that takes over if the active one ends.
pub const SESSIONS_DEFAULT: usize = 2;
/// Most sessions of a router. Each of them costs its controller memory.
pub const SESSIONS_MAX: usize = 4;
/// Default time without any session after which an alert is raised. Longer than a restart of a controller or an
/// election.
pub const NO_CONTROLLER_AFTER: Duration = Duration::from_secs(30);
/// Allowed range of `no_controller_after_ms`. Below it, every restart of a controller would raise an alert; above it,
/// the alert would come too late.
pub const NO_CONTROLLER_AFTER_MS: RangeInclusive<u64> = 1_000..=3_600_000;
/// Longest command line of `output.on_change`, in bytes.
pub const ON_CHANGE_BYTES_MAX: usize = 4 * 1024;

/// The configuration as written: the TOML file, overridden by the environment and by flags. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RouterFile {
    /// The router's id, unique within the cluster. Required: two routers with the same id would take each other's
    /// session.
    pub id: Option<String>,
    /// Directory for saved lists. Required.
    pub data_dir: Option<PathBuf>,
    /// Router endpoints of controllers, as `https://HOST:PORT`. At least one. The router keeps trying them, in addition
    /// to the controllers in its lists.
    pub seeds: Vec<String>,
    /// Id of the cluster whose lists a router without a list accepts. Absent: that of the first list.
    pub cluster: Option<String>,
    /// The site or region of this router. It prefers controllers with the same zone, but uses any other if it must.
    pub zone: Option<String>,
    /// Number of controllers to keep a session with: 1 to [`SESSIONS_MAX`].
    pub sessions: Option<usize>,
    /// Raise an alert after this long without a session with any controller, in milliseconds.
    pub no_controller_after_ms: Option<u64>,
    /// Whether to renew the router's certificate through a controller, well before it expires. By default it does if the
    /// cluster's own issuer has signed the certificate, and its files are writable and no links.
    pub renew_certificate: Option<bool>,
    /// Whether operators of the cluster may make this router accept a list that it rejects otherwise.
    pub allow_trust_reset: Option<bool>,
    /// Free-form labels of the router, sent with its registration. Operators can select routers by them.
    pub labels: BTreeMap<String, String>,
    /// How the data plane on this host receives the list.
    pub output: OutputFile,
    /// Listen address of the HTTP API: `127.0.0.1:PORT` or `unix:/PATH`. Absent: no HTTP API.
    pub http: Option<String>,
    /// Certificate files, or plain text.
    pub tls: TlsFile,
    /// Where alerts are sent.
    pub alerts: AlertsFile,
    /// Log format and level. Logs go to stderr.
    pub log: LogFile,
}

/// Outputs for the data plane, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OutputFile {
    /// File for the list as JSON, replaced atomically at each change.
    pub json_file: Option<PathBuf>,
    /// Command line for `/bin/sh`, run after each change of the list.
    pub on_change: Option<String>,
    /// Local TCP forwarders to services; at most 32.
    pub forward: Vec<ForwardFile>,
    /// Files that are rendered from the list; at most 32.
    pub template: Vec<TemplateFile>,
}

/// The validated configuration of a router. Build it with [`RouterFile::validate`], which checks the limits below.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterConfig {
    /// The router's id, unique within the cluster.
    pub id: RouterId,
    /// Directory for saved lists. One router process at a time can use it.
    pub data_dir: PathBuf,
    /// Router endpoints of controllers, without duplicates. At least one.
    pub seeds: Vec<Endpoint>,
    /// The cluster whose lists a router without a list accepts; `None`: that of the first list.
    pub cluster: Option<ClusterId>,
    /// The zone whose controllers the router prefers.
    pub zone: Option<Zone>,
    /// Number of controllers to keep a session with: 1 to [`SESSIONS_MAX`].
    pub sessions: usize,
    /// Raise an alert after this long without a session with any controller.
    pub no_controller_after: Duration,
    /// Whether to renew the router's certificate through a controller; `None` lets the certificate's files decide.
    pub renew_certificate: Option<bool>,
    /// Whether operators of the cluster may make this router accept a list that it rejects otherwise.
    pub allow_trust_reset: bool,
    /// Free-form labels of the router, sent with its registration.
    pub labels: BTreeMap<String, String>,
    /// How the data plane on this host receives the list.
    pub output: Output,
    /// Listen address of the HTTP API; `None`: no HTTP API.
    pub http: Option<HttpListen>,
    /// Certificate files, or plain text.
    pub tls: TlsConfig,
    /// Where alerts are sent; may be empty.
    pub alerts: Vec<AlertsConfig>,
    /// Log format and level.
    pub log: Log,
}

/// Outputs for the data plane on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Output {
    /// File for the list as JSON. Outside the data directory.
    pub json_file: Option<PathBuf>,
    /// Command line for `/bin/sh`, run after each change of the list.
    pub on_change: Option<String>,
    /// Local TCP forwarders to services.
    pub forward: Vec<Forward>,
    /// Files that are rendered from the list.
    pub template: Vec<Template>,
}

/// Listen address of the HTTP API. Only this host can reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpListen {
    /// A loopback address. With port 0 the system chooses a port.
    Tcp(SocketAddr),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

impl fmt::Display for HttpListen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "http://{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl RouterFile {
    /// Checks all values and their relations.
    ///
    /// # Errors
    /// [`InvalidConfig`] lists every problem, each with its key and a remedy.
    pub fn validate(self) -> Result<RouterConfig, InvalidConfig> {
        validation::validate(self)
    }
}
