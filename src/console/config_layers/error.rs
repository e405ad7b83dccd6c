//! Errors while loading a configuration. They name the key, its value, its source and a remedy.

use std::path::PathBuf;

use serde_json::Value;

use super::nearest::nearest;
use super::value::toml_text;
use super::{ALL_KEYS_BYTES_MAX, FILE_BYTES_MAX, Origin, Origins, dotted};

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {}", .path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} has more than {FILE_BYTES_MAX} bytes", .path.display())]
    TooLarge { path: PathBuf },
    #[error(
        "{} has too many, too long or too deeply nested keys: the limit is {ALL_KEYS_BYTES_MAX} bytes in all",
        .path.display()
    )]
    TooManyKeys { path: PathBuf },
    #[error("{} is not TOML: {why}", .path.display())]
    NotToml { path: PathBuf, why: String },
    #[error("the value of {variable} is not Unicode")]
    NotUnicode { variable: String },
    #[error("unknown key {key:?} ({origin})")]
    UnknownKey {
        key: String,
        origin: Origin,
        /// The most similar known key.
        nearest: Option<String>,
        /// The known keys in the same table.
        allowed: Vec<String>,
    },
    #[error("{key} = {value} ({origin}): {reason}")]
    BadValue {
        key: String,
        value: String,
        origin: Origin,
        reason: String,
    },
    #[error("cannot read the included file {}", .path.display())]
    Include { path: PathBuf, source: std::io::Error },
    #[error("{key} is set twice, with \"tls.\" ({first}) and without it ({second})")]
    SetTwice { key: String, first: Origin, second: Origin },
}

impl LoadError {
    pub fn hint(&self) -> String {
        match self {
            Self::UnknownKey {
                origin: Origin::Environment(variable),
                ..
            }
            | Self::BadValue {
                origin: Origin::Environment(variable),
                ..
            } => {
                format!("{} (or unset {variable})", self.correction())
            }
            _ => self.correction(),
        }
    }

    fn correction(&self) -> String {
        match self {
            Self::Unreadable { .. } => {
                "give the file with --config; `pilothouse controller example-config` and `pilothouse router \
                 example-config` print examples, and `pilothouse help by-hand` shows an operator's file"
                    .into()
            }
            Self::Include { .. } => "let the daemon's user read it, or remove the key `include`".into(),
            Self::UnknownKey { key, .. } if key.rsplit('.').next() == Some(super::INCLUDE) => {
                "only the daemon's own file can include another, above its first table: include = \"fleet.toml\"".into()
            }
            Self::TooLarge { .. } | Self::TooManyKeys { .. } => "check that this is a configuration file".into(),
            Self::NotToml { .. } => "correct that line; strings need quotes, as in name = \"controller-1\"".into(),
            Self::SetTwice { .. } => "remove one of the two lines".into(),
            Self::NotUnicode { variable } => format!("set {variable} again, or unset it"),
            Self::UnknownKey {
                origin: Origin::Environment(variable),
                ..
            } if is_service_link(variable) => {
                "Kubernetes sets it for a Service with this name: set `enableServiceLinks: false` for the pod".into()
            }
            Self::UnknownKey {
                nearest: Some(nearest), ..
            } => format!("did you mean {nearest:?}?"),
            Self::UnknownKey { allowed, .. } => format!("known keys there: {}", allowed.join(", ")),
            Self::BadValue {
                origin: Origin::Environment(variable),
                ..
            } => format!(
                "quote a string that looks like a number: {variable}='\"123\"'; write a list as \
                 {variable}='[\"a\", \"b\"]'"
            ),
            Self::BadValue { .. } => "`pilothouse config show --origin` shows the source of each value".into(),
        }
    }
}

/// Whether Kubernetes may have set a variable, as in `PILOTHOUSE_PORT_7002_TCP` and `PILOTHOUSE_SERVICE_HOST` for a
/// Service with the name `pilothouse`.
fn is_service_link(variable: &str) -> bool {
    let parts = ["_PORT_", "_SERVICE_"];
    !variable.contains("__") && (variable.ends_with("_PORT") || parts.iter().any(|part| variable.contains(part)))
}

/// Explains why `value` does not fit `key`. The `reason` is serde's. If it reports an unknown field, `key` is the table
/// around that field. `known` lists the keys of the configuration with their defaults.
pub(super) fn explain(
    key: &str,
    value: &Value,
    reason: &str,
    origins: &Origins,
    known: &[(String, Value)],
) -> LoadError {
    if !reason.starts_with("unknown field") {
        return LoadError::BadValue {
            key: key.to_owned(),
            value: toml_text(value),
            origin: origins.of(key),
            reason: reason.to_owned(),
        };
    }
    // serde puts names into backquotes: first the unknown one, then the known ones.
    let mut names = reason.split('`').skip(1).step_by(2).map(|name| dotted(key, name));
    let unknown = names.next().unwrap_or_default();
    let in_table = dotted("tls", &unknown);
    // A file may set a key of `[tls]` at its top level. That key is only unknown there if the table has it too.
    if let Origin::File(..) = origins.exact(&unknown)
        && let first @ Origin::File(..) = origins.exact(&in_table)
        && known.iter().any(|(key, _)| *key == in_table)
    {
        return LoadError::SetTwice {
            second: origins.exact(&unknown),
            key: in_table,
            first,
        };
    }
    let allowed: Vec<_> = names.collect();
    // For a key in an element of a list, only the keys of that element are suggested.
    let anywhere = known.iter().map(|(key, _)| key).filter(|_| !unknown.contains('['));
    let nearest = nearest(&unknown, anywhere.chain(&allowed).map(String::as_str)).map(str::to_owned);
    LoadError::UnknownKey {
        origin: origins.of(&unknown),
        key: unknown,
        nearest,
        allowed,
    }
}
