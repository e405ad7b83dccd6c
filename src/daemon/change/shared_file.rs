//! Refuses a reload or an upgrade that would close forwarded ports because of a mistake around an included file. A
//! whole fleet may share that file.
//!
//! A router's own configuration file can include another file, and overrides its keys. The list `output.forward` is not
//! merged: the list in the own file hides the list in the included file.

use serde::Serialize;
use serde_json::{Value, json};

use pilothouse_console::config_layers::{Layers, MergedConfig, RawConfig, load};
use pilothouse_console::output::failure::Failure;
use pilothouse_ops::host::files::text;

/// Refuses an included file without any bytes, as after a failed copy, and a file of white space if a port would close.
/// Also refuses a list of forwarders in the router's own file that hides a running forwarder of the included file.
/// `loaded` is the new configuration, and `running` is the configuration in use, as it was written.
pub(super) fn keeps_ports<T: RawConfig + Serialize>(loaded: &MergedConfig<T>, running: &Value) -> Result<(), Failure> {
    // A configuration without an included file has fewer than two files.
    let [included, own] = loaded.origins.files() else {
        return Ok(());
    };
    let next = ports(&json!(loaded.written));
    let mut closing = ports(running);
    closing.retain(|port| !next.contains(port));

    let bytes = std::fs::read(included)?;
    let is_blank = text::decode(&bytes).is_ok_and(|text| text.trim().is_empty());
    if bytes.is_empty() || (is_blank && !closing.is_empty()) {
        return Err(Failure::new(format!("{} is empty", included.display()))
            .hint("if that is intended, write a comment into it"));
    }
    let alone = Layers {
        file: Some(included.clone()),
        ..Layers::default()
    };
    let shared = load::<T>(&alone)
        .map(|alone| ports(&json!(alone.written)))
        .unwrap_or_default();
    let Some(port) = closing.iter().find(|port| shared.contains(port)) else {
        return Ok(());
    };
    let message = format!(
        "port {port} would close, because output.forward of {} hides that of {}",
        own.display(),
        included.display()
    );
    Err(Failure::new(message)
        .hint("list all forwarders in one file; to close that port on purpose, delete it from the included file"))
}

/// The ports of the forwarders in a configuration. Their addresses are left out, because those have several spellings.
fn ports(written: &Value) -> Vec<u16> {
    let forwarders = written["output"]["forward"].as_array().into_iter().flatten();
    forwarders.filter_map(|forwarder| port(&forwarder["listen"])).collect()
}

fn port(listen: &Value) -> Option<u16> {
    listen.to_string().trim_matches('"').rsplit(':').next()?.parse().ok()
}
