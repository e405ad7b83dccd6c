//! The table `[[output.template]]`, as written and as validated, and the limit on the tables of outputs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use pilothouse_balancer_forwarder::config as forward;
use pilothouse_balancer_forwarder::config::{Forward, ForwardFile};
use pilothouse_ops::config::Problems;

/// Most forwarders of a router, and most templates.
const OUTPUTS_MAX: usize = 32;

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

pub(super) fn forwards(written: Vec<ForwardFile>, problems: &mut Problems) -> Vec<Forward> {
    validate_tables("output.forward", written, problems, forward::validate)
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
