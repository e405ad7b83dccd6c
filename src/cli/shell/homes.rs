//! The usual directories: that of an operator, and those of a controller and a router that set themselves up.

use std::env::var_os;
use std::path::{Path, PathBuf};

pub(crate) const CONTROLLER: &str = "controller";
pub(crate) const ROUTER: &str = "router";
/// The operator's settings, in their directory.
pub(crate) const CLIENT: &str = "client.toml";

/// A base directory of freedesktop.org, whose variable counts only if it is absolute.
fn base(variable: &str, in_home: &str) -> PathBuf {
    let named = var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let usual = || std::env::home_dir().unwrap_or_default().join(in_home);
    named.unwrap_or_else(usual).join("pilothouse")
}

pub(crate) fn operator() -> PathBuf {
    base("XDG_CONFIG_HOME", ".config")
}

pub(crate) fn authority() -> PathBuf {
    operator().join("ca")
}

/// The usual authority is the one beside the settings in use.
pub(crate) fn follow_settings(dir: &mut PathBuf, settings: Option<&Path>) {
    let beside = settings.map(|file| file.with_file_name("ca")).filter(|ca| ca.is_dir());
    if let Some(beside) = beside.filter(|_| *dir == authority()) {
        *dir = beside;
    }
}

/// The settings that `cluster init` has written, if any.
pub(crate) fn client() -> Option<PathBuf> {
    Some(operator().join(CLIENT)).filter(|file| file.exists())
}

/// The directory of a daemon. systemd names the one that a unit may write to.
pub(crate) fn of(role: &str) -> PathBuf {
    let of_unit = var_os("STATE_DIRECTORY").and_then(|all| std::env::split_paths(&all).next());
    match of_unit.filter(|path| path.is_absolute()) {
        Some(path) => path,
        None if nix::unistd::geteuid().is_root() && var_os("XDG_STATE_HOME").is_none() => {
            Path::new("/var/lib/pilothouse").join(role)
        }
        None => base("XDG_STATE_HOME", ".local/state").join(role),
    }
}

pub(crate) fn config_in(home: &Path, role: &str) -> PathBuf {
    home.join(role).with_extension("toml")
}

/// The configuration that a daemon of this host has written, unless variables describe another daemon.
pub(crate) fn config(role: &str) -> Option<PathBuf> {
    Some(config_in(&of(role), role)).filter(|file| file.exists() && var_os("PILOTHOUSE_DATA_DIR").is_none())
}

/// That of the controller, or else of the router.
pub(crate) fn any_config() -> Option<PathBuf> {
    config(CONTROLLER).or_else(|| config(ROUTER))
}
