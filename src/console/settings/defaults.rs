//! The lowest layer of each daemon's configuration: the defaults, as `config show` prints them.

use std::path::Path;

use serde_json::Value;

use super::configured::Daemon;
use crate::config_layers::RawConfig;
use crate::host::homes;
use pilothouse_controller::config::{
    ControllerConfig, ControllerFile, DEFAULT_LISTEN, ListenFile, RaftFile, RaftTimes,
};
use pilothouse_domain::timing::{Profile, millis};
use pilothouse_ops::config::{AlertsFile, InvalidConfig, LogFile};
use pilothouse_ops::events::Severity;
use pilothouse_router::NO_CONTROLLER_AFTER;
use pilothouse_router::config::{ForwardFile, RouterConfig, RouterFile, SESSIONS_DEFAULT};
use pilothouse_tls::{ControllerTlsFile, TlsFile};

impl RawConfig for ControllerFile {
    fn defaults() -> Self {
        let [peer, router, admin, http] = DEFAULT_LISTEN.map(|(_, address)| Some(address.to_owned()));
        let times = RaftTimes::default();
        Self {
            join: Some(false),
            listen: ListenFile {
                peer,
                router,
                admin,
                http,
            },
            // The profile determines the timeouts.
            raft: RaftFile {
                profile: Some(Profile::default().as_str().into()),
                priority: Some(0),
                snapshot_every_entries: Some(times.snapshot_every_entries),
                ..RaftFile::default()
            },
            alerts: alerts(),
            log: log(),
            tls: ControllerTlsFile {
                insecure: Some(false),
                insecure_off_loopback: Some(false),
                ..ControllerTlsFile::default()
            },
            ..Self::default()
        }
    }

    fn defaults_below(file: &Path) -> Self {
        let mut defaults = Self::defaults();
        defaults.backup.dir = homes::default_backups(file);
        defaults
    }
}

impl Daemon for ControllerFile {
    type Config = ControllerConfig;
    const ROLE: &str = homes::CONTROLLER;

    fn resolve(self) -> Result<ControllerConfig, InvalidConfig> {
        self.validate()
    }
}

impl RawConfig for RouterFile {
    fn defaults() -> Self {
        Self {
            sessions: Some(SESSIONS_DEFAULT),
            no_controller_after_ms: Some(millis(NO_CONTROLLER_AFTER)),
            allow_trust_reset: Some(false),
            tls: TlsFile {
                insecure: Some(false),
                insecure_off_loopback: Some(false),
                ..TlsFile::default()
            },
            alerts: alerts(),
            log: log(),
            ..Self::default()
        }
    }

    fn replaces(flag: &str) -> Option<fn(&Value, &Value) -> bool> {
        (flag == "--forward").then_some(have_same_port)
    }
}

/// Whether two tables of `output.forward` listen on the same port.
fn have_same_port(one: &Value, other: &Value) -> bool {
    let address = |table: &Value| serde_json::from_value::<ForwardFile>(table.clone()).ok()?.address();
    match (address(one), address(other)) {
        (Some(one), Some(other)) => one.port() == other.port(),
        _ => false,
    }
}

impl Daemon for RouterFile {
    type Config = RouterConfig;
    const ROLE: &str = homes::ROUTER;

    fn resolve(self) -> Result<RouterConfig, InvalidConfig> {
        self.validate()
    }
}

fn alerts() -> AlertsFile {
    AlertsFile {
        severity: Some(Severity::Warning.as_str().into()),
        ..AlertsFile::default()
    }
}

fn log() -> LogFile {
    LogFile {
        format: Some("text".into()),
        level: Some("info".into()),
    }
}
