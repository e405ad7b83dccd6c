//! Output of `config show`.

use serde::Serialize;
use serde_json::Value;

use pilothouse_console::config_layers::Setting;
use pilothouse_console::config_layers::value::toml_text;
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::Table;

/// The effective values, as `config show -o json` prints them.
#[derive(Debug, Serialize)]
pub(crate) struct EffectiveConfig {
    /// `controller` or `router`.
    pub role: &'static str,
    /// All keys in alphabetical order.
    pub settings: Vec<Setting>,
}

/// Formats the values as TOML, with comments for unset keys.
pub(crate) fn plain(settings: &EffectiveConfig) -> String {
    let mut text = String::new();
    for Setting { key, value, .. } in &settings.settings {
        text += &match value {
            Value::Null => format!("# {key} is not set\n"),
            value => format!("{key} = {}\n", toml_text(value)),
        };
    }
    text
}

pub(crate) fn with_origins(settings: &EffectiveConfig, style: Style) -> String {
    let mut table = Table::new(&["KEY", "VALUE", "ORIGIN"]);
    for Setting { key, value, origin } in &settings.settings {
        table.row(Tone::Plain, vec![key.clone(), toml_text(value), origin.to_string()]);
    }
    table.render(style)
}
