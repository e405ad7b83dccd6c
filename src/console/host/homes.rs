//! Finds the default directories: that of an operator, and the homes of a controller and a router. A home holds the
//! configuration, the certificates and the data of a daemon that has set itself up.
//!
//! A parameter `role` is `CONTROLLER` or `ROUTER`.

use std::env::var_os;
use std::path::{Path, PathBuf};

use clap::Arg;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use nix::unistd::{AccessFlags, access};

use super::host_daemons::{SYSTEM_SETTINGS, SYSTEM_STATE};
use super::{first_process, user_home};
use pilothouse_domain::text::shell_word;
use pilothouse_ops::host::files::{open_regular, text};
use pilothouse_router::list_store::{HOME_PRIMARIES, HOME_STARTS};

pub const CONTROLLER: &str = "controller";
pub const ROUTER: &str = "router";
/// The file with the operator's settings, in the operator's directory.
pub const CLIENT: &str = "client.toml";
/// The file in which a controller's home remembers its cluster.
pub const HISTORY: &str = "history.toml";
/// The folder of a controller's home in which it saves backups by default.
pub const BACKUPS: &str = "backups";
/// The configuration begins with these words. Homes of version 0.11 have no other sign of their origin.
pub const FROM_AN_INVITATION: &str = "# Written from an invitation.";

/// Whether a configuration file lies in a home that was made from an invitation, or is about to be.
pub fn is_in_a_home(file: &Path, has_invitation: bool) -> bool {
    if !file.ends_with(config_in(Path::new(""), CONTROLLER)) {
        return false;
    }
    let text = open_regular(file).and_then(text::read).unwrap_or_default();
    has_invitation || text.contains(FROM_AN_INVITATION) || file.with_file_name(HISTORY).exists()
}

/// The default of `backup.dir` for this configuration file; `None` after a manual setup, which has no home.
pub fn default_backups(file: &Path) -> Option<PathBuf> {
    let file = std::path::absolute(file).ok()?;
    let dir = file.with_file_name(BACKUPS);
    // The configuration is merged as JSON, which holds only UTF-8.
    (is_in_a_home(&file, false) && dir.to_str().is_some()).then_some(dir)
}

/// Our folder in a base directory of freedesktop.org. That directory is `variable` if it is an absolute path, and
/// otherwise `in_home` below the user's home.
fn xdg_directory(variable: &str, in_home: &str) -> PathBuf {
    let base = match absolute_path_in(variable) {
        Some(named) => named,
        None => user_home::find().unwrap_or_default().join(in_home),
    };
    base.join("pilothouse")
}

pub fn absolute_path_in(variable: &str) -> Option<PathBuf> {
    var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// The operator's directory, usually `~/.config/pilothouse`.
pub fn operator() -> PathBuf {
    xdg_directory("XDG_CONFIG_HOME", ".config")
}

/// The default directory of the cluster's CA.
pub fn authority() -> PathBuf {
    operator().join("ca")
}

/// The settings that `cluster init` has written, if any.
pub fn client() -> Option<PathBuf> {
    Some(operator().join(CLIENT)).filter(|file| file.exists())
}

/// The home of a daemon that was started without `--home`.
pub fn of(role: &str) -> PathBuf {
    let usual = usual_home(role);
    misplaced_home(role, &usual).unwrap_or(usual)
}

/// Where the home of a daemon belongs. In a unit of systemd, `STATE_DIRECTORY` lists the directories that the unit may
/// write to, in alphabetical order, so the home need not be the first.
fn usual_home(role: &str) -> PathBuf {
    let named = var_os("STATE_DIRECTORY").unwrap_or_default();
    let of_unit: Vec<_> = std::env::split_paths(&named)
        .filter(|path| path.is_absolute())
        .collect();
    match of_unit.iter().find(|path| path.ends_with(role)).or(of_unit.first()) {
        Some(path) => path.clone(),
        None if nix::unistd::geteuid().is_root() && var_os("XDG_STATE_HOME").is_none() => {
            Path::new(SYSTEM_STATE).join(role)
        }
        None => home_of_ordinary_user(role),
    }
}

/// The home of a daemon that does not run as root.
///
/// The user of our container image has no home directory, so the image names its volume in `FALLBACK_STATE_HOME`. It
/// cannot set `XDG_STATE_HOME`, because that would also move the data of containers that run as root, or that do have a
/// home directory.
fn home_of_ordinary_user(role: &str) -> PathBuf {
    let own = xdg_directory("XDG_STATE_HOME", ".local/state").join(role);
    match absolute_path_in("FALLBACK_STATE_HOME") {
        Some(volume) if absolute_path_in("XDG_STATE_HOME").is_none() && cannot_be_created(&own) => {
            volume.join("pilothouse").join(role)
        }
        _ => own,
    }
}

/// Whether a directory is certainly missing, and this user may not create it.
fn cannot_be_created(directory: &Path) -> bool {
    let nearest = directory.ancestors().find(|ancestor| ancestor.exists());
    let is_missing = matches!(directory.try_exists(), Ok(false));
    is_missing && access(nearest.unwrap_or(Path::new(".")), AccessFlags::W_OK).is_err()
}

/// Finds a home that version 0.6 has created in another directory of the daemon's unit. If that home were overlooked,
/// the daemon would start blank.
fn misplaced_home(role: &str, usual: &Path) -> Option<PathBuf> {
    if config_in(usual, role).exists() {
        return None;
    }
    let named = var_os("STATE_DIRECTORY").unwrap_or_default();
    // Root's commands run outside of the unit, without its variable, so they look where the package's unit made the
    // home.
    let packaged = usual.with_file_name(if role == CONTROLLER { "backups" } else { "outputs" });
    let mut others = std::env::split_paths(&named).take(1).chain([packaged]);
    others.find(|home| home.is_absolute() && config_in(home, role).exists() && home.join("tls").exists())
}

/// If the daemon with this configuration has a misplaced home, returns a text that says how to move it.
pub fn misplacement(role: &str, config: Option<PathBuf>) -> Option<String> {
    let usual = usual_home(role);
    let home = misplaced_home(role, &usual).filter(|home| config == Some(config_in(home, role)))?;
    // The daemon writes these files again from its data.
    let records: &[&str] = if role == CONTROLLER {
        &[HISTORY]
    } else {
        &[HOME_STARTS, HOME_PRIMARIES]
    };
    let forget = format!(" && rm -f {}", records.join(" "));
    let backups = if home.join(BACKUPS).is_dir() { " backups" } else { "" };
    let from = home.display();
    let to = usual.display();
    let script = shell_word(format!(r"s,{from}/(data|tls)([^a-z._-]),{to}/\1\2,"));
    let from = shell_word(from);
    let to = shell_word(to);
    Some(format!(
        "the keys and data of this {role} are in {from}, which is meant for other files; stop it, and move them: \
         cd {from} && mv {role}.toml data tls{backups} {to}{forget} && sed -Ei {script} {to}/{role}.toml"
    ))
}

/// The hint for a first start that may in truth be a restart under another user.
pub fn of_another_user(role: &str) -> String {
    format!(
        "if this {role} has run on this host before, start it as the same user and with the same --home, because \
         another user has another default home (root: /var/lib/pilothouse/{role}, others: ~/.local/state/pilothouse/{role})"
    )
}

pub fn config_in(home: &Path, role: &str) -> PathBuf {
    home.join(role).with_extension("toml")
}

/// The configuration in the home of this host's daemon. That is the default home, or else the `--home` of a container's
/// process 1. It is `None` if there is no such file, or if `PILOTHOUSE_DATA_DIR` is set.
pub fn written_config(role: &str) -> Option<PathBuf> {
    unless_missing_or_overridden(config_in(&of(role), role))
        .or_else(|| unless_missing_or_overridden(config_in(&first_process::path_of(role, "--home")?, role)))
}

/// The configuration of this host's daemon: the one that it has written, the package's, or the container's.
pub fn config(role: &str) -> Option<PathBuf> {
    written_config(role)
        .or_else(|| unless_missing_or_overridden(config_in(Path::new(SYSTEM_SETTINGS), role)))
        .or_else(|| unless_missing_or_overridden(first_process::path_of(role, "--config")?))
}

/// Returns the file if it exists, unless `PILOTHOUSE_DATA_DIR` shows that variables configure the daemon.
fn unless_missing_or_overridden(file: PathBuf) -> Option<PathBuf> {
    let is_used = file.exists() && var_os("PILOTHOUSE_DATA_DIR").is_none();
    is_used.then_some(file)
}

/// The configuration of this host's controller, or else of its router.
pub fn any_config() -> Option<PathBuf> {
    let written = written_config(CONTROLLER).or_else(|| written_config(ROUTER));
    written.or_else(|| config(CONTROLLER)).or_else(|| config(ROUTER))
}

/// A daemon of this host that a command was not asked about.
pub struct OtherDaemon {
    pub role: &'static str,
    pub config: PathBuf,
}

impl OtherDaemon {
    /// The host's other daemon, besides the one whose configuration a command has `found`. A command that has found no
    /// file is taken to be about the controller.
    pub fn besides(found: Option<&Path>) -> Option<Self> {
        let is_router = found.is_some_and(|file| file.file_stem() == Some(ROUTER.as_ref()));
        let role = if is_router { CONTROLLER } else { ROUTER };
        let config = config(role).filter(|config| Some(config.as_path()) != found)?;
        Some(Self { role, config })
    }

    /// Tells the user of `command`, such as `health`, how to ask this daemon instead.
    pub fn note(&self, command: &str) -> String {
        format!(
            "note: this host also has a {}, which the exit code does not cover; check it with `pilothouse {command} --config {}`",
            self.role,
            shell_word(self.config.display())
        )
    }
}

/// Lets a flag `--config FILE` also be given as `--home DIR`, for a command that serves both daemons.
pub fn or_home(config: Arg) -> Arg {
    config
        .visible_alias("home")
        .value_parser(PathBufValueParser::new().map(config_at))
}

/// Returns a file as it is. For a directory, returns the configuration of the daemon whose home it is.
fn config_at(path: PathBuf) -> PathBuf {
    if !path.is_dir() {
        return path;
    }
    let of_controller = config_in(&path, CONTROLLER);
    if of_controller.exists() {
        of_controller
    } else {
        config_in(&path, ROUTER)
    }
}
