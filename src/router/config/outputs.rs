//! The tables `[[output.forward]]` and `[[output.template]]`, as written and as validated.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_domain::services::ServiceName;
use pilothouse_ops::config::Problems;

/// Most forwarders of a router, and most templates.
const OUTPUTS_MAX: usize = 32;
const GRACE_S_DEFAULT: u64 = 30;
const GRACE_S_MAX: u64 = 24 * 3_600;
const LOST_AFTER_S_DEFAULT: u64 = 30;
const LOST_AFTER_S: RangeInclusive<u64> = 5..=3_600;
const CONNECTIONS_DEFAULT: usize = 8_192;
const CONNECTIONS_MAX: usize = 1_000_000;

/// A forwarder, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ForwardFile {
    /// Name of the service. Required.
    pub service: String,
    /// Where clients connect: `ADDRESS:PORT`, or `PORT` for 127.0.0.1. Required.
    pub listen: String,
    /// Seconds for which connections to a drained member stay open; at most a day. Default: 30.
    pub grace_s: Option<u64>,
    /// Most connections at a time; further ones are reset. Default: 8,192.
    pub connections_max: Option<usize>,
    /// Seconds within which a connection is reset if its peer's host answers nothing; 5 to 3,600. Default: 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_after_s: Option<u64>,
    /// `round_robin` (default), or `sticky` to send all clients to the same healthy server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance: Option<String>,
}

/// A template, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct TemplateFile {
    /// A file, or `builtin:` with `nginx`, `haproxy`, `prometheus` or `hosts`. Required.
    pub source: String,
    /// The file to write. Required.
    pub destination: PathBuf,
    /// Command line for `/bin/sh` that fails if the new file is unusable.
    pub check: Option<String>,
    /// Command line for `/bin/sh` that makes the data plane use the new file.
    pub reload: Option<String>,
}

/// A validated [`ForwardFile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward {
    pub(crate) service: ServiceName,
    pub(crate) listen: SocketAddr,
    /// How long connections to a drained server stay open.
    pub(crate) grace: Duration,
    pub(crate) connections_max: usize,
    /// The time within which a connection is reset if its peer's host answers nothing.
    pub(crate) lost_after: Duration,
    /// Whether all clients go to the same healthy server, instead of round robin.
    pub(crate) is_sticky: bool,
}

impl Forward {
    pub(crate) fn name(&self) -> String {
        format!("{} on {}", self.service, self.listen)
    }

    /// Whether the operator has raised `lost_after_s` above its default. The forwarder then leaves a silent host early
    /// only if the server also fails its health check.
    pub(crate) const fn is_patient(&self) -> bool {
        self.lost_after.as_secs() > LOST_AFTER_S_DEFAULT
    }

    /// The settings for a forwarder that has left the configuration, and only has connections to finish.
    pub(crate) const fn removed(service: ServiceName, listen: SocketAddr) -> Self {
        Self {
            service,
            listen,
            grace: Duration::ZERO,
            connections_max: 0,
            lost_after: Duration::from_secs(30),
            is_sticky: false,
        }
    }
}

/// A validated [`TemplateFile`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Template {
    /// What is rendered.
    pub source: TemplateSource,
    /// The file to write, outside the data directory.
    pub destination: PathBuf,
    pub(crate) check: Option<String>,
    pub(crate) reload: Option<String>,
}

/// Where the text of a template comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TemplateSource {
    /// An `upstream` block for each service.
    Nginx,
    /// A `backend` section for each service.
    Haproxy,
    /// Targets for `file_sd_configs`.
    Prometheus,
    /// A hosts file with the preferred IP addresses of each service.
    Hosts,
    /// A file, which is read again for each list.
    File(PathBuf),
}

const BUILT_IN: [(&str, TemplateSource); 4] = [
    ("builtin:nginx", TemplateSource::Nginx),
    ("builtin:haproxy", TemplateSource::Haproxy),
    ("builtin:prometheus", TemplateSource::Prometheus),
    ("builtin:hosts", TemplateSource::Hosts),
];

impl FromStr for TemplateSource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match BUILT_IN.into_iter().find(|(name, _)| *name == text) {
            Some((_, source)) => Ok(source),
            None if text.is_empty() || text.starts_with("builtin:") => {
                Err("name a file, or builtin:nginx, builtin:haproxy, builtin:prometheus or builtin:hosts")
            }
            None => Ok(Self::File(text.into())),
        }
    }
}

impl fmt::Display for TemplateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            _ => f.write_str(
                BUILT_IN
                    .iter()
                    .find(|(_, source)| source == self)
                    .map_or("", |(name, _)| name),
            ),
        }
    }
}

impl Forward {
    /// Where clients connect.
    #[must_use]
    pub const fn listen(&self) -> SocketAddr {
        self.listen
    }
}

/// Adds a problem with one table of a list. The arguments are the key within that table, the reason and the remedy.
type Complain<'a> = &'a mut dyn FnMut(&str, String, &str);

/// Validates each table of the list `key`. `validate` also gets its results for the earlier tables, to find duplicates.
/// It may return a value although it has complained, so the result is valid only if `problems` is empty.
fn validate_tables<W, T>(
    key: &str,
    written: Vec<W>,
    problems: &mut Problems,
    validate: impl Fn(W, &[T], Complain<'_>) -> Option<T>,
) -> Vec<T> {
    if written.len() > OUTPUTS_MAX {
        problems.add(
            key,
            format!("has {} tables, the limit is {OUTPUTS_MAX}", written.len()),
            "use fewer",
        );
    }
    let mut valid = Vec::new();
    for (place, table) in written.into_iter().take(OUTPUTS_MAX).enumerate() {
        let mut complain =
            |name: &str, reason, remedy: &str| problems.add(format!("{key}[{place}].{name}"), reason, remedy);
        valid.extend(validate(table, &valid, &mut complain));
    }
    valid
}

impl ForwardFile {
    /// Where clients connect; `None` if `listen` is malformed.
    #[doc(hidden)]
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        let port = self.listen.strip_prefix("localhost:").unwrap_or(&self.listen);
        let on_loopback = port.parse::<u16>().map(|port| (Ipv4Addr::LOCALHOST, port).into());
        let address = on_loopback.or_else(|_| self.listen.parse());
        address.ok().filter(|at: &SocketAddr| at.port() != 0)
    }
}

pub(super) fn forwards(written: Vec<ForwardFile>, problems: &mut Problems) -> Vec<Forward> {
    validate_tables("output.forward", written, problems, forward)
}

fn forward(file: ForwardFile, before: &[Forward], complain: Complain<'_>) -> Option<Forward> {
    let service = file.service.parse::<ServiceName>();
    if let Err(why) = &service {
        let reason = format!("{:?} {why}", file.service);
        complain("service", reason, "name one of `pilothouse cluster services`");
    }
    let listen = file.address();
    if listen.is_none() {
        let reason = format!("{:?} is not ADDRESS:PORT", file.listen);
        complain("listen", reason, "write it as in \"127.0.0.1:6443\"");
    } else if before.iter().any(|other| Some(other.listen) == listen) {
        let reason = format!("{} is used twice", file.listen);
        complain("listen", reason, "give each forwarder its own port");
    }
    let grace_s = file.grace_s.unwrap_or(GRACE_S_DEFAULT);
    if grace_s > GRACE_S_MAX {
        complain("grace_s", format!("is {grace_s}"), "choose 0 to 86400");
    }
    let connections_max = file.connections_max.unwrap_or(CONNECTIONS_DEFAULT);
    if !(1..=CONNECTIONS_MAX).contains(&connections_max) {
        complain(
            "connections_max",
            format!("is {connections_max}"),
            "choose 1 to 1000000",
        );
    }
    let lost_after_s = file.lost_after_s.unwrap_or(LOST_AFTER_S_DEFAULT);
    if !LOST_AFTER_S.contains(&lost_after_s) {
        complain("lost_after_s", format!("is {lost_after_s}"), "choose 5 to 3600");
    }
    if !matches!(file.balance.as_deref(), None | Some("round_robin" | "sticky")) {
        complain(
            "balance",
            "has an unknown value".to_owned(),
            "choose \"round_robin\" or \"sticky\"",
        );
    }
    Some(Forward {
        service: service.ok()?,
        listen: listen?,
        grace: Duration::from_secs(grace_s),
        connections_max,
        lost_after: Duration::from_secs(lost_after_s),
        is_sticky: file.balance.as_deref() == Some("sticky"),
    })
}

/// Validates the templates. `taken` are the data directory and the JSON file, which no template may write to.
pub(super) fn templates(
    written: Vec<TemplateFile>,
    taken: [Option<&Path>; 2],
    problems: &mut Problems,
) -> Vec<Template> {
    validate_tables("output.template", written, problems, |file, before, complain| {
        template(file, before, taken, complain)
    })
}

fn template(
    file: TemplateFile,
    before: &[Template],
    taken: [Option<&Path>; 2],
    complain: Complain<'_>,
) -> Option<Template> {
    let source = file.source.parse::<TemplateSource>();
    if let Err(remedy) = source {
        complain("source", format!("is {:?}", file.source), remedy);
    }
    let destination = file.destination;
    let others = before.iter().map(|other| other.destination.as_path());
    let mut used = others
        .chain(taken.into_iter().flatten())
        .chain([Path::new(&file.source)]);
    if destination.file_name().is_none() {
        complain("destination", "is missing".to_owned(), "name the file to write");
    } else if used.any(|used| used == destination || Some(used) == destination.parent()) {
        let reason = format!(
            "{} is the source, another output, or inside data_dir",
            destination.display()
        );
        complain("destination", reason, "choose a file of its own");
    }
    Some(Template {
        source: source.ok()?,
        destination,
        check: file.check.filter(|line| !line.trim().is_empty()),
        reload: file.reload.filter(|line| !line.trim().is_empty()),
    })
}
