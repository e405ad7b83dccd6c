//! `controller …` and `router …`, with the flags that override the configuration file.
//!
//! A daemon's home is the directory with its configuration, certificates and data, which the first `run` fills from an
//! invitation or a join token. The configuration is merged from layers, and the flags are the topmost layer.

pub(crate) mod enrolment;
pub(crate) mod reset;
pub(crate) mod settings;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::Value;

use self::enrolment::{ControllerJoin, RouterEnroll, RouterPrepare};
use self::reset::ResetFlags;
use self::settings::{RouterPurpose, key_value, pair, services};
use super::change::RunningDaemon;
use pilothouse_console::config_layers::FlagValue;
use pilothouse_console::flags::OutputFlag;
use pilothouse_console::host::homes;
use pilothouse_domain::ids::ClusterId;
use pilothouse_router::config::TemplateSource;

/// `controller …`
#[derive(Debug, Subcommand)]
pub enum ControllerCommand {
    /// Run a controller until SIGINT or SIGTERM
    Run(Box<ControllerRun>),
    /// Check the configuration, the data directory and the ports without starting
    Check(Box<ControllerFlags>),
    /// Create the key, certificate request and configuration of a controller that will join a cluster
    ///
    /// It prints the remaining steps. It uses no network, and the key never leaves this host. With TLS, the certificate
    /// determines the controller's id. Ids are never reused: `pilothouse cluster status` shows the next free one.
    Join(Box<ControllerJoin>),
    /// Continue with the data of this controller alone, after a majority of the members was lost for good
    ///
    /// Stop its process first. All other members are removed forever; add new ones afterwards. The command is refused
    /// while any other member responds. The old data is kept in a folder inside the data directory.
    Recover(Box<ControllerRecover>),
    /// Restore the cluster from a snapshot after a manual setup; otherwise use `pilothouse cluster restore`
    ///
    /// The controller must have no data. It needs an id that was never used, and a certificate for it. The members in
    /// the snapshot are removed forever. Routers need a seed or a former address that leads to it. If the cluster has
    /// ever had two voters, they follow only once you promote a second one.
    Restore(Box<ControllerRestore>),
    /// Print a commented configuration to start from
    ExampleConfig,
    /// Make the running controller apply its changed services, checks and log level
    ///
    /// It names the changed keys that need a restart. An invalid configuration changes nothing, and the exit code is 1.
    /// With `-o json`: `pid`, `version`, `files`, `changed`, `needs_restart`, `warnings`.
    Reload(RunningDaemon),
    /// Move this stopped controller's configuration, keys and data aside, so that the host can take a new invitation
    ///
    /// It deletes nothing, and does not remove the controller from its cluster. After a manual setup it only prints the
    /// paths, and the exit code is 1.
    Reset(ResetFlags),
}

/// Flags of `controller run`.
#[derive(Debug, Args)]
pub struct ControllerRun {
    #[command(flatten)]
    pub flags: ControllerFlags,
    /// Snapshot for an invitation of `cluster restore`; only the first start reads it, and saves --check and --service
    #[arg(long, value_name = "FILE", requires = "invitation")]
    pub snapshot: Option<PathBuf>,
    /// Restore although controllers of the snapshot's cluster still answer; what only they have is lost
    #[arg(long, requires = "snapshot")]
    pub despite_answers: bool,
}

/// Flags of `controller recover`.
#[derive(Debug, Args)]
pub struct ControllerRecover {
    /// Only compare these data directories, and list the most advanced first; their controllers must be stopped
    #[arg(long, value_name = "DIR", num_args = 1..)]
    pub survey: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Use a damaged log up to the damage; all later writes are lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Recover even if other members still respond; what only they have is lost
    #[arg(long)]
    pub despite_answers: bool,
    /// Flags of the controller.
    #[command(flatten)]
    pub flags: ControllerFlags,
}

/// Flags of `controller restore`.
#[derive(Debug, Args)]
pub struct ControllerRestore {
    /// Snapshot file, as written by `pilothouse snapshot save`; `-` is the standard input
    #[arg(long, value_name = "FILE")]
    pub from: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Restore even if former members still respond; routers then leave them
    #[arg(long)]
    pub despite_answers: bool,
    /// Flags of the controller.
    #[command(flatten)]
    pub flags: ControllerFlags,
}

/// `router …`
#[derive(Debug, Subcommand)]
pub enum RouterCommand {
    /// Run the router until SIGINT or SIGTERM
    Run(Box<RouterFlags>),
    /// Check the configuration and all saved lists, and show which list the next start uses
    Check(Box<RouterFlags>),
    /// Get a certificate with a join token, write a configuration, and fetch the first list
    ///
    /// Run a first enrollment as the router's user. The key is created here and never leaves this host. The controllers
    /// are verified with the token before its secret is sent. If a certificate exists, only the list is fetched. With
    /// `-o json`: `router`, `identity`, `until`, `tls_dir`, `data_dir`, `config`, `list_version`, `controllers`.
    Enroll(Box<RouterEnroll>),
    /// Create directories that belong to the user that the router runs as
    ///
    /// For init containers without a shell. It runs as root there and needs only CAP_CHOWN. Existing directories keep
    /// their mode and content.
    Prepare(RouterPrepare),
    /// Print the list of controllers that this router has saved
    List {
        /// Flags of the router.
        #[command(flatten)]
        flags: Box<RouterFlags>,
        /// Output format.
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Make this stopped router accept lists of another cluster
    Trust {
        /// The cluster's id, as `pilothouse cluster status` prints it
        #[arg(long, value_name = "UUID")]
        cluster: ClusterId,
        /// Also accept older lists: forget the newest version that the router has held
        #[arg(long)]
        reset_floor: bool,
        /// Flags of the router.
        #[command(flatten)]
        flags: Box<RouterFlags>,
    },
    /// Print a commented configuration to start from
    ExampleConfig,
    /// Print what a template makes of the saved list, without installing it
    Render {
        /// A file, or builtin:nginx, builtin:haproxy, builtin:prometheus or builtin:hosts [default: all configured ones]
        #[arg(value_name = "TEMPLATE")]
        source: Option<TemplateSource>,
        /// Flags of the router.
        #[command(flatten)]
        flags: Box<RouterFlags>,
    },
    /// Make the running router apply its changed configuration, without cutting a connection
    ///
    /// It names the changed keys that need a restart. An invalid configuration changes nothing, and the exit code is 1.
    /// With `-o json`: `pid`, `version`, `files`, `changed`, `needs_restart`, `warnings`.
    Reload(RunningDaemon),
    /// Make the running router start its binary again, and hand all connections to the new process
    ///
    /// Install the new binary at the same path first. If it cannot take over, the router goes on, and the exit code is
    /// 1. With `-o json`: `pid`, `version`, `needs_restart`, `warnings`.
    Upgrade(RunningDaemon),
    /// Move this stopped router's configuration, key and lists aside, so that the host can enroll with a new token
    ///
    /// It deletes nothing, and the cluster keeps the router until `pilothouse routers forget`. After a manual setup it
    /// only prints the paths, and the exit code is 1.
    Reset(ResetFlags),
}

/// Flags that both daemons have.
#[derive(Debug, Clone, Default, Args)]
pub struct CommonFlags {
    /// Data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Log level: error, warn, info, debug or trace, also by module, as in info,pilothouse::raft=debug
    #[arg(long, value_name = "FILTER")]
    pub log_level: Option<String>,
    /// Set any key of the configuration, as in zone=north (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_value)]
    pub set: Vec<(String, Value)>,
    /// Shut down when standard input ends, so that the daemon does not outlive the process that started it
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
}

/// Flags that say where a controller lives, and that override its configuration.
#[derive(Debug, Clone, Default, Args)]
pub struct ControllerFlags {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// File of `cluster init`, `cluster invite` or `cluster restore`; the first `run` turns it into certificates and a
    /// configuration
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "data_dir", "name", "id", "join"])]
    pub invitation: Option<PathBuf>,
    /// Directory of those, and of the data [default: /var/lib/pilothouse/controller; for users in ~/.local/state]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    pub home: Option<PathBuf>,
    /// An application on this host, for the routers' list (repeatable)
    #[arg(long = "service", value_name = "NAME=HOST:PORT", value_parser = pair)]
    pub services: Vec<(String, String)>,
    /// How to check a service: a URL as in `http://{address}/readyz`, or a table as in `[checks]` (repeatable)
    #[arg(long = "check", value_name = "NAME=URL", value_parser = pair)]
    pub checks: Vec<(String, String)>,
    /// Name of the controller
    #[arg(long)]
    pub name: Option<String>,
    /// Id of the controller among initial_members
    #[arg(long)]
    pub id: Option<u64>,
    /// Start without data, and wait to be added by `cluster add`
    #[arg(long)]
    pub join: bool,
    /// Listen address for other controllers
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen_peer: Option<String>,
    /// Listen address for routers
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen_router: Option<String>,
    /// Listen address for operators
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen_admin: Option<String>,
    /// Listen address for health probes and metrics
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen_http: Option<String>,
    /// Unix socket for operators on this host
    #[arg(long, value_name = "PATH")]
    pub admin_socket: Option<String>,
    /// Flags that both daemons have.
    #[command(flatten)]
    pub common: CommonFlags,
}

/// Flags of `router …`.
#[derive(Debug, Clone, Default, Args)]
pub struct RouterFlags {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// File with a join token; the first `run` exchanges it for a certificate and a configuration
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "data_dir"])]
    pub token_file: Option<PathBuf>,
    /// Directory of those, and of the data [default: /var/lib/pilothouse/router; for users in ~/.local/state]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    pub home: Option<PathBuf>,
    /// What the router is for.
    #[command(flatten)]
    pub purpose: RouterPurpose,
    /// Id of the router [default with --token-file: from the token and the name of this host]
    #[arg(long)]
    pub id: Option<String>,
    /// Router port of a controller, also for the enrollment (repeatable; replaces the file's seeds)
    #[arg(long = "seed", value_name = "https://HOST:PORT")]
    pub seeds: Vec<String>,
    /// Number of controllers to keep a session with
    #[arg(long, value_name = "COUNT")]
    pub sessions: Option<u64>,
    /// Listen address of the HTTP API
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub http: Option<String>,
    /// Take over from the router at standard input
    #[arg(long, hide = true)]
    pub take_over: bool,
    /// Flags that both daemons have.
    #[command(flatten)]
    pub common: CommonFlags,
}

impl CommonFlags {
    /// The values for the topmost configuration layer. `--set` comes last, so it overrides the other flags.
    pub fn values(&self) -> Vec<FlagValue> {
        let named = [
            text("data_dir", "--data-dir", self.data_dir.as_deref()),
            text("log.format", "--log-format", self.log_format.as_deref()),
            text("log.level", "--log-level", self.log_level.as_deref()),
        ];
        let set = self
            .set
            .iter()
            .map(|(key, value)| FlagValue::new(key, "--set", value.clone()));
        named.into_iter().flatten().chain(set).collect()
    }
}

/// The configuration file of a daemon: the one that `--config` names, else the one in `home`, else the usual one. A
/// daemon with a data directory in its flags does not use the usual file.
fn config_file(named: Option<&PathBuf>, home: Option<PathBuf>, role: &str, flags: &CommonFlags) -> Option<PathBuf> {
    if let Some(named) = named {
        return Some(named.clone());
    }
    if let Some(home) = home {
        return Some(homes::config_in(&home, role));
    }
    let has_data_dir = flags.values().iter().any(|value| value.key == "data_dir");
    homes::config(role).filter(|_| !has_data_dir)
}

impl ControllerFlags {
    pub(crate) fn home(&self) -> PathBuf {
        self.home.clone().unwrap_or_else(|| homes::of(homes::CONTROLLER))
    }

    /// The configuration file that these flags select, which may not exist yet; `None` if the controller has no file.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        let has_home = self.home.is_some() || self.invitation.is_some();
        let home = has_home.then(|| self.home());
        config_file(self.config.as_ref(), home, homes::CONTROLLER, &self.common)
    }

    /// The values for the topmost configuration layer.
    pub fn values(&self) -> Vec<FlagValue> {
        let named = [
            text("name", "--name", self.name.as_deref()),
            self.id.map(|id| FlagValue::new("id", "--id", id)),
            self.join.then(|| FlagValue::new("join", "--join", true)),
            text("listen.peer", "--listen-peer", self.listen_peer.as_deref()),
            text("listen.router", "--listen-router", self.listen_router.as_deref()),
            text("listen.admin", "--listen-admin", self.listen_admin.as_deref()),
            text("listen.http", "--listen-http", self.listen_http.as_deref()),
            text("admin_socket", "--admin-socket", self.admin_socket.as_deref()),
            services(&self.services),
        ];
        named
            .into_iter()
            .flatten()
            .chain(self.checks.iter().map(check))
            .chain(self.common.values())
            .collect()
    }
}

impl RouterFlags {
    pub(crate) fn home(&self) -> PathBuf {
        self.home.clone().unwrap_or_else(|| homes::of(homes::ROUTER))
    }

    /// Whether the router lives in a directory that an enrollment writes, and not in files of the operator's choice.
    pub(crate) fn is_enrolled(&self) -> bool {
        self.file() == Some(homes::config_in(&self.home(), homes::ROUTER))
    }

    /// The configuration file that these flags select, which may not exist yet; `None` if the router has no file.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        let has_home = self.home.is_some() || self.token_file.is_some();
        let home = has_home.then(|| self.home());
        config_file(self.config.as_ref(), home, homes::ROUTER, &self.common)
    }

    /// The values for the topmost configuration layer.
    pub fn values(&self) -> Vec<FlagValue> {
        let seeds = (!self.seeds.is_empty()).then(|| FlagValue::new("seeds", "--seed", self.seeds.clone()));
        let named = [
            text("id", "--id", self.id.as_deref()),
            seeds,
            self.sessions
                .map(|sessions| FlagValue::new("sessions", "--sessions", sessions)),
            text("http", "--http", self.http.as_deref()),
        ];
        named
            .into_iter()
            .flatten()
            .chain(self.purpose.values())
            .chain(self.common.values())
            .collect()
    }
}

fn check((name, text): &(String, String)) -> FlagValue {
    FlagValue::new(&format!("checks.{name}"), "--check", text.as_str())
}

fn text(key: &str, flag: &str, value: Option<&str>) -> Option<FlagValue> {
    value.map(|value| FlagValue::new(key, flag, value))
}
