//! The file `fleet.toml` in the configuration directory of a router's unit, such as `/etc/pilothouse`.
//!
//! An enrollment writes the router's own configuration. So a provisioning tool needs another file for the settings that
//! the first start already uses.

use std::path::{Path, PathBuf};

use pilothouse_console::config_layers::quoted;

/// The file, if it exists. systemd names the directory for a unit with `ConfigurationDirectory=`.
fn find() -> Option<PathBuf> {
    let directories = std::env::var_os("CONFIGURATION_DIRECTORY")?;
    std::env::split_paths(&directories)
        .map(|directory| directory.join("fleet.toml"))
        .find(|file| file.is_absolute() && file.is_file())
}

fn line_for(file: &Path) -> String {
    format!("include = {}", quoted(file.to_string_lossy()))
}

/// The lines with which a new configuration includes the file; empty if there is no such file.
pub(super) fn include_lines() -> String {
    match find() {
        Some(file) => format!(
            "# The settings that this router shares with others.\n{}\n",
            line_for(&file)
        ),
        None => String::new(),
    }
}

/// A warning if `fleet.toml` exists, but the router's configuration includes no file. `files` are the files that the
/// configuration was read from: the included ones, and then the router's own.
pub(super) fn warn_if_unread(files: &[PathBuf]) -> Option<String> {
    let file = find()?;
    // A configuration that includes another file does so on purpose.
    let [own] = files else { return None };
    Some(format!(
        "{} has no effect; to use it, add this line at the top of {}: {}",
        file.display(),
        own.display(),
        line_for(&file)
    ))
}
