//! Configuration that all daemons share: the log settings, the `[alerts]` table, and the list of configuration errors.

mod alerts;

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use pilothouse_domain::ids::Zone;

pub use self::alerts::{AlertsConfig, AlertsFile};

/// The `[log]` table as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogFile {
    /// `text` or `json`.
    pub format: Option<String>,
    /// A filter such as `info` or `pilothouse=debug`.
    pub level: Option<String>,
}

/// The validated log settings. The log goes to stderr.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    pub format: LogFormat,
    pub level: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

impl LogFile {
    /// Validates the table. An unknown format is a configuration error.
    pub fn resolve(self, problems: &mut Problems) -> Log {
        let format = match self.format.as_deref() {
            None | Some("text") => LogFormat::Text,
            Some("json") => LogFormat::Json,
            Some(other) => {
                problems.add("log.format", format!("is {other:?}"), "choose \"text\" or \"json\"");
                LogFormat::Text
            }
        };
        Log {
            format,
            level: self.level.unwrap_or_else(|| "info".into()),
        }
    }
}

/// One configuration error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The key, for example `listen.peer`.
    pub key: String,
    /// What is wrong, as the end of a sentence that begins with the key.
    pub reason: String,
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.key, self.reason, self.remedy)
    }
}

/// Longest path of a unix socket. The system allows 107 bytes, and the socket first gets a longer temporary name, until
/// its permissions are set.
pub const SOCKET_PATH_BYTES_MAX: usize = 94;

/// Reports the path of a socket if it is too long.
pub fn check_socket(key: &str, path: &Path, problems: &mut Problems) {
    let bytes = path.as_os_str().len();
    if bytes > SOCKET_PATH_BYTES_MAX {
        let reason = format!(
            "{} has {bytes} bytes, the limit for a socket is {SOCKET_PATH_BYTES_MAX}",
            path.display()
        );
        problems.add(key, reason, "choose a shorter path, as in /run/pilothouse/admin.sock");
    }
}

/// Collects configuration errors, so that an operator sees all of them at once.
#[derive(Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    pub fn add(&mut self, key: impl Into<String>, reason: impl Into<String>, remedy: impl Into<String>) {
        self.0.push(Problem {
            key: key.into(),
            reason: reason.into(),
            remedy: remedy.into(),
        });
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn into_invalid(self) -> InvalidConfig {
        InvalidConfig { problems: self.0 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidConfig {
    /// One or more errors.
    pub problems: Vec<Problem>,
}

impl fmt::Display for InvalidConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the configuration cannot be used:")?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl std::error::Error for InvalidConfig {}

/// Validates the key `zone`.
pub fn zone(written: Option<String>, problems: &mut Problems) -> Option<Zone> {
    Zone::new(written?)
        .map_err(|why| problems.add("zone", "is invalid", why.to_string()))
        .ok()
}
