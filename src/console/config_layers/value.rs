//! Formats a configuration value as TOML on one line.

use serde_json::Value;

/// Formats a value as TOML; an unset one as `(not set)`.
pub fn toml_text(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".into(),
        Value::Array(list) => {
            let inner: Vec<_> = list.iter().map(toml_text).collect();
            format!("[{}]", inner.join(", "))
        }
        Value::Object(table) => {
            let inner: Vec<_> = table
                .iter()
                .map(|(key, value)| format!("{key} = {}", toml_text(value)))
                .collect();
            format!("{{ {} }}", inner.join(", "))
        }
        // TOML and JSON write these in the same way.
        Value::String(_) | Value::Number(_) | Value::Bool(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_layers::parse_value;

    #[test]
    fn formats_values_as_toml() {
        for text in [
            "\"a\"",
            "7",
            "-7",
            "true",
            "[\"a\", \"b\"]",
            "[{ id = 1, name = \"c\" }]",
        ] {
            assert_eq!(toml_text(&parse_value(text)), text);
        }
    }
}
