//! Flags that set keys of a daemon's configuration, and the parsers of their values.

use clap::Args;
use serde_json::{Map, Value, json};

use pilothouse_console::config_layers::{FlagValue, parse_value};

/// What a router is for.
#[derive(Debug, Clone, Default, Args)]
pub struct RouterPurpose {
    /// Forward a local port to a service (repeatable; `router run` does not save it)
    #[arg(long, value_name = "SERVICE=ADDRESS:PORT", value_parser = pair)]
    pub forward: Vec<(String, String)>,
    /// Label of the router (repeatable)
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = pair)]
    pub labels: Vec<(String, String)>,
    /// Site or region of the router
    #[arg(long)]
    pub zone: Option<String>,
}

impl RouterPurpose {
    /// The configuration keys that these flags set.
    pub(crate) fn values(&self) -> Vec<FlagValue> {
        let mut values = Vec::new();
        if !self.forward.is_empty() {
            let forward: Vec<_> = self
                .forward
                .iter()
                .map(|(service, listen)| json!({ "service": service, "listen": listen }))
                .collect();
            values.push(FlagValue::new("output.forward", "--forward", forward));
        }
        if !self.labels.is_empty() {
            let labels: Map<_, _> = self
                .labels
                .iter()
                .map(|(key, value)| (key.clone(), json!(value)))
                .collect();
            values.push(FlagValue::new("labels", "--label", labels));
        }
        if let Some(zone) = self.zone.as_deref() {
            values.push(FlagValue::new("zone", "--zone", zone));
        }
        values
    }
}

/// The configuration table `services` for the values of `--service`; `None` if there are none.
pub(crate) fn services(flags: &[(String, String)]) -> Option<FlagValue> {
    let mut table = Map::new();
    for (name, _) in flags {
        let of_service = flags.iter().filter(|(other, _)| other == name);
        table.insert(name.clone(), of_service.map(|(_, address)| json!(address)).collect());
    }
    (!table.is_empty()).then(|| FlagValue::new("services", "--service", table))
}

pub(crate) fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it has no =")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Parses the `KEY=VALUE` of a daemon's `--set`.
pub(crate) fn key_value(pair: &str) -> Result<(String, Value), String> {
    let (key, value) = pair.split_once('=').ok_or("write it as KEY=VALUE, as in zone=north")?;
    let value = match parse_value(value) {
        // `10_20` and `0x1f` are numbers in TOML, but they may be meant as names. So they stay text until the key's
        // type decides.
        Value::Number(number) if number.to_string() != value.trim() => value.trim().into(),
        parsed => parsed,
    };
    Ok((key.trim().to_owned(), value))
}
