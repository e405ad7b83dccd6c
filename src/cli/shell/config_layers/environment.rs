//! Converts environment variables to configuration keys: `PILOTHOUSE_LISTEN__PEER` sets `listen.peer`.

use serde::Deserialize;
use serde::de::IntoDeserializer;
use serde_json::Value;

use super::LoadError;
use super::origins::positions;

const PREFIX: &str = "PILOTHOUSE_";
/// Variables that are not configuration keys. Commands for operators, or the files in `docker/`, read them.
const NOT_KEYS: [&str; 10] = [
    "PILOTHOUSE_ENDPOINT",
    "PILOTHOUSE_TIMEOUT",
    "PILOTHOUSE_CONFIG",
    "PILOTHOUSE_INSECURE",
    "PILOTHOUSE_IMAGE",
    "PILOTHOUSE_OLDER_IMAGE",
    "PILOTHOUSE_NEWER_IMAGE",
    "PILOTHOUSE_TARGET",
    "PILOTHOUSE_BUILD",
    "PILOTHOUSE_DASHBOARD_PORT",
];

/// Variables whose empty value switches off what the file has switched on.
const EMPTY_MEANS_OFF: [&str; 4] = [
    "ALERTS__URL",
    "BACKUP__AFTER_SAVE",
    "OUTPUT__JSON_FILE",
    "OUTPUT__ON_CHANGE",
];

/// Reads all `PILOTHOUSE_…` variables of this process. Most empty ones count as unset.
pub fn variables() -> Result<Vec<(String, String)>, LoadError> {
    let ours = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    ours.filter(|(name, value)| {
        name.strip_prefix(PREFIX)
            .is_some_and(|key| !value.is_empty() || EMPTY_MEANS_OFF.contains(&key))
    })
    .map(|(variable, value)| match value.into_string() {
        Ok(value) => Ok((variable, value)),
        Err(_) => Err(LoadError::NotUnicode { variable }),
    })
    .collect()
}

/// The key that a variable sets, or `None` if it is not a configuration variable.
pub(super) fn key(variable: &str) -> Option<String> {
    let name = variable
        .strip_prefix(PREFIX)
        .filter(|name| !name.is_empty() && !NOT_KEYS.contains(&variable))?;
    Some(name.to_ascii_lowercase().replace("__", "."))
}

/// Parses the value of a variable or flag as TOML (`true`, numbers, `["a", "b"]`, `"quoted"`), or else as a plain
/// string.
#[must_use]
pub fn parse_value(text: &str) -> Value {
    let text = text.trim();
    // No key is a fraction or a date, but a name can look like one.
    let value = text
        .parse::<toml_edit::Value>()
        .ok()
        .filter(|value| !value.is_float() && !value.is_datetime());
    value
        .map(toml_edit::Item::Value)
        .filter(|item| positions(item).is_some())
        .and_then(|item| item.into_value().ok())
        .and_then(|value| Value::deserialize(value.into_deserializer()).ok())
        .unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn double_underscores_separate_tables_from_keys() {
        assert_eq!(key("PILOTHOUSE_DATA_DIR").as_deref(), Some("data_dir"));
        assert_eq!(
            key("PILOTHOUSE_RAFT__HEARTBEAT_MS").as_deref(),
            Some("raft.heartbeat_ms")
        );
    }

    #[test]
    fn ignores_variables_of_operator_commands() {
        assert_eq!(key("PILOTHOUSE_ENDPOINT"), None);
        assert_eq!(key("PILOTHOUSE_"), None);
        assert_eq!(key("OTHER"), None);
    }

    #[test]
    fn values_that_are_not_toml_are_strings() {
        for text in [
            "edge-1",
            "10.0.0.1:7001",
            "1.2",
            "2026-12-21",
            "inf",
            "rsync \"$FILE\" host:",
        ] {
            assert_eq!(parse_value(text), text);
        }
        assert_eq!(
            parse_value("[{ id = 1, name = \"c\" }]"),
            serde_json::json!([{ "id": 1, "name": "c" }])
        );
    }
}
