//! Gives better advice for a command that has failed on a host with a system-wide daemon, such as one from the Debian
//! package. The usual remedy there is `sudo`.
//!
//! This module only chooses the words of an error. Which files a command or a daemon uses is decided in `homes`.

use std::io::{self, ErrorKind};
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::geteuid;

/// Where the package's daemons, and those of root, have their homes.
pub(crate) const SYSTEM_STATE: &str = "/var/lib/pilothouse";
/// Where the package expects what the operator writes.
pub const SYSTEM_SETTINGS: &str = "/etc/pilothouse";

const SUDO: &str = "repeat the command with `sudo`";

/// A message and a hint that replace a failure's own, because those assume a host without daemons.
pub struct Advice {
    pub(crate) problem: String,
    pub(crate) hint: String,
}

/// Whether the system has a daemon of this role, as far as this user can see. It need not run, or have started yet.
fn system_has(role: &str) -> bool {
    let traces = [
        format!("{SYSTEM_STATE}/{role}"),
        format!("{SYSTEM_SETTINGS}/{role}.toml"),
        format!("/etc/default/pilothouse-{role}"),
    ];
    traces.iter().any(|path| Path::new(path).exists())
}

/// Whether this user cannot even see which daemons the system has.
fn are_daemons_hidden() -> bool {
    let inside = Path::new(SYSTEM_STATE).join(".").try_exists();
    inside.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// The advice for a command that has found no settings of a daemon with one of these roles. It is `None` if the system
/// has no such daemon.
pub fn without_settings(roles: &[&str]) -> Option<Advice> {
    let role = match roles.iter().find(|role| system_has(role)) {
        Some(role) => role,
        None if are_daemons_hidden() => "daemon",
        None => return None,
    };
    if !geteuid().is_root() {
        return Some(Advice {
            problem: format!("this command needs the files of this host's {role}, which only root may use"),
            hint: SUDO.to_owned(),
        });
    }
    Some(Advice {
        problem: format!("this host's {role} does not run, or has not finished its first start"),
        hint: format!(
            "`systemctl status pilothouse-{role}` shows why; if the {role} has another home, name it with --config"
        ),
    })
}

/// The advice for `controller run` or `router run` without settings. That command must not be repeated with `sudo`,
/// because the service's files would then belong to root. `flag` is the flag that sets up a new daemon, such as
/// `--invitation FILE`.
pub fn instead_of_run(role: &str, flag: &str) -> Option<Advice> {
    (!geteuid().is_root() && system_has(role)).then(|| Advice {
        problem: format!("this user has no {role}, but the system has one"),
        hint: format!(
            "if that {role} is a service, start it with `sudo systemctl start pilothouse-{role}`; for a further {role} of \
             your own, add {flag}"
        ),
    })
}

/// The advice for a command that knows no controller to ask. `has_own_router` says that this user has a router's home.
pub(crate) fn without_controller(has_own_router: bool) -> Option<Advice> {
    if let Some(advice) = without_settings(&["controller"]) {
        return Some(advice);
    }
    let own_router = if has_own_router {
        "`pilothouse status` and `pilothouse router check` show this host's router"
    } else if !geteuid().is_root() {
        "use `sudo` to ask this host's router, as in `sudo pilothouse status`"
    } else {
        "`systemctl status pilothouse-router` shows this host's router"
    };
    (has_own_router || system_has("router")).then(|| Advice {
        problem: "no controller is given, and this host has only a router".to_owned(),
        hint: format!(
            "{own_router}; run commands for the cluster on the operator's machine, or on a controller's host"
        ),
    })
}

/// Whether the system has a daemon, so that a cluster exists or is being set up.
fn system_has_any_daemon() -> bool {
    system_has("controller") || system_has("router") || are_daemons_hidden()
}

/// A further hint for a command that has looked only at the daemon of an ordinary user.
pub fn hint_for_ordinary_user(role: &str) -> Option<String> {
    let is_overlooked = !geteuid().is_root() && (system_has(role) || are_daemons_hidden());
    is_overlooked.then(|| format!("for this host's {role}, {SUDO}"))
}

/// A further hint for an error that quotes a denied access. It searches the message, because most errors have become
/// text before they are printed.
pub fn hint_after_denial(error: &str) -> Option<&'static str> {
    let is_denied = error.contains(&io::Error::from(Errno::EACCES).to_string());
    (is_denied && !geteuid().is_root() && system_has_any_daemon())
        .then_some("for the files of this host's daemons, repeat the command with `sudo`")
}
