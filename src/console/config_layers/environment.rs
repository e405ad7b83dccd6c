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
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Ok(variable) = name.into_string() else { continue };
        let Some(key) = variable.strip_prefix(PREFIX) else {
            continue;
        };
        if value.is_empty() && !EMPTY_MEANS_OFF.contains(&key) {
            continue;
        }
        match value.into_string() {
            Ok(value) => variables.push((variable, value)),
            Err(_) => return Err(LoadError::NotUnicode { variable }),
        }
    }
    Ok(variables)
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
pub fn parse_value(text: &str) -> Value {
    let text = text.trim();
    as_toml(text).unwrap_or_else(|| text.into())
}

fn as_toml(text: &str) -> Option<Value> {
    let value = text.parse::<toml_edit::Value>().ok()?;
    // No key takes a fraction or a date, but a name can look like one.
    if value.is_float() || value.is_datetime() {
        return None;
    }
    let item = toml_edit::Item::Value(value);
    let exceeds_limit_of_keys = positions(&item).is_none();
    if exceeds_limit_of_keys {
        return None;
    }
    Value::deserialize(item.into_value().ok()?.into_deserializer()).ok()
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
