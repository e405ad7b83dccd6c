//! The usual directories: that of an operator, and those of a controller and a router that set themselves up.

use std::env::var_os;
use std::path::{Path, PathBuf};

use clap::Arg;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use nix::unistd::{AccessFlags, access};

use super::host_daemons::{SYSTEM_SETTINGS, SYSTEM_STATE};
use super::output::text::shell_word;
use super::{first_process, user_home};

pub(crate) const CONTROLLER: &str = "controller";
pub(crate) const ROUTER: &str = "router";
/// The operator's settings, in their directory.
pub(crate) const CLIENT: &str = "client.toml";
/// What a controller's home remembers of its cluster.
pub(crate) const HISTORY: &str = "history.toml";

/// A base directory of freedesktop.org, whose variable counts only if it is absolute.
fn base(variable: &str, in_home: &str) -> PathBuf {
    let usual = || user_home::find().unwrap_or_default().join(in_home);
    absolute_in(variable).unwrap_or_else(usual).join("pilothouse")
}

fn absolute_in(variable: &str) -> Option<PathBuf> {
    var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

pub(crate) fn operator() -> PathBuf {
    base("XDG_CONFIG_HOME", ".config")
}

pub(crate) fn authority() -> PathBuf {
    operator().join("ca")
}

/// The settings that `cluster init` has written, if any.
pub(crate) fn client() -> Option<PathBuf> {
    Some(operator().join(CLIENT)).filter(|file| file.exists())
}

/// The directory of a daemon.
pub(crate) fn of(role: &str) -> PathBuf {
    let usual = usual(role);
    misplaced(role, &usual).unwrap_or(usual)
}

/// systemd names the directories that a unit may write to, in alphabetical order.
fn usual(role: &str) -> PathBuf {
    let named = var_os("STATE_DIRECTORY").unwrap_or_default();
    let of_unit: Vec<_> = std::env::split_paths(&named)
        .filter(|path| path.is_absolute())
        .collect();
    match of_unit.iter().find(|path| path.ends_with(role)).or(of_unit.first()) {
        Some(path) => path.clone(),
        None if nix::unistd::geteuid().is_root() && var_os("XDG_STATE_HOME").is_none() => {
            Path::new(SYSTEM_STATE).join(role)
        }
        None => of_user(role),
    }
}

/// The image's user has no home, so the image names its volume as a fallback. It cannot set `XDG_STATE_HOME`, which would
/// also move the data of containers that run as root, or that do have a home.
fn of_user(role: &str) -> PathBuf {
    let own = base("XDG_STATE_HOME", ".local/state").join(role);
    match absolute_in("FALLBACK_STATE_HOME") {
        Some(volume) if absolute_in("XDG_STATE_HOME").is_none() && cannot_be_created(&own) => {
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

/// A home that 0.6 made in another directory of the unit. Without it the daemon would start blank.
fn misplaced(role: &str, usual: &Path) -> Option<PathBuf> {
    if config_in(usual, role).exists() {
        return None;
    }
    let named = var_os("STATE_DIRECTORY").unwrap_or_default();
    // Root's commands run outside of the unit.
    let packaged = usual.with_file_name(if role == CONTROLLER { "backups" } else { "outputs" });
    let mut others = std::env::split_paths(&named).take(1).chain([packaged]);
    others.find(|home| home.is_absolute() && config_in(home, role).exists() && home.join("tls").exists())
}

/// Says how to move the home of the daemon with this configuration, if it is misplaced.
pub(crate) fn misplacement(role: &str, config: Option<PathBuf>) -> Option<String> {
    let usual = usual(role);
    let home = misplaced(role, &usual).filter(|home| config == Some(config_in(home, role)))?;
    // The controller writes this file again from its data.
    let forget = if role == CONTROLLER {
        format!(" && rm -f {HISTORY}")
    } else {
        String::new()
    };
    let [from, to] = [&home, &usual].map(|path| path.display());
    Some(format!(
        "the keys and data of this {role} are in {from}, which is meant for other files; stop it, and move them: \
         cd {from} && mv {role}.toml data tls {to}{forget} && sed -Ei 's,{from}/(data|tls)([^a-z._-]),{to}/\\1\\2,' {to}/{role}.toml"
    ))
}

/// The hint for a first start that may in truth be a restart under another user.
pub(crate) fn of_another_user(role: &str) -> String {
    format!(
        "if this {role} has run on this host before, start it as the same user and with the same --home, because \
         another user has another default home (root: /var/lib/pilothouse/{role}, others: ~/.local/state/pilothouse/{role})"
    )
}

pub(crate) fn config_in(home: &Path, role: &str) -> PathBuf {
    home.join(role).with_extension("toml")
}

/// The configuration that a daemon of this host has written, unless variables describe another daemon.
pub(crate) fn written_config(role: &str) -> Option<PathBuf> {
    existing(config_in(&of(role), role)).or_else(|| existing(config_in(&first_process::path_of(role, "--home")?, role)))
}

/// The configuration of this host's daemon: the one that it has written, the package's, or the container's.
pub(crate) fn config(role: &str) -> Option<PathBuf> {
    written_config(role)
        .or_else(|| existing(config_in(Path::new(SYSTEM_SETTINGS), role)))
        .or_else(|| existing(first_process::path_of(role, "--config")?))
}

fn existing(file: PathBuf) -> Option<PathBuf> {
    (file.exists() && var_os("PILOTHOUSE_DATA_DIR").is_none()).then_some(file)
}

/// The configuration of this host's controller, or else of its router.
pub(crate) fn any_config() -> Option<PathBuf> {
    let written = written_config(CONTROLLER).or_else(|| written_config(ROUTER));
    written.or_else(|| config(CONTROLLER)).or_else(|| config(ROUTER))
}

/// A daemon of this host that a command was not asked about.
pub(crate) struct OtherDaemon {
    pub(crate) role: &'static str,
    pub(crate) config: PathBuf,
}

impl OtherDaemon {
    /// The daemon besides the one whose configuration a command has found. Without a file, it has found a controller.
    pub(crate) fn besides(found: Option<&Path>) -> Option<Self> {
        let is_router = found.is_some_and(|file| file.file_stem() == Some(ROUTER.as_ref()));
        let role = if is_router { CONTROLLER } else { ROUTER };
        let config = config(role).filter(|config| Some(config.as_path()) != found)?;
        Some(Self { role, config })
    }

    /// Tells the user of `command`, such as `health`, how to ask this daemon instead.
    pub(crate) fn note(&self, command: &str) -> String {
        format!(
            "note: this host also has a {}, which the exit code does not cover; check it with `pilothouse {command} --config {}`",
            self.role,
            shell_word(&self.config)
        )
    }
}

/// Lets a flag `--config FILE` also be given as `--home DIR`, for a command that serves both daemons.
pub(crate) fn or_home(config: Arg) -> Arg {
    config
        .visible_alias("home")
        .value_parser(PathBufValueParser::new().map(config_at))
}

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
