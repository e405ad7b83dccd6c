//! `config …`: shows the effective configuration.

pub mod arguments;
pub(crate) mod render;

use std::path::Path;

use serde_json::{Map, Value};

use self::arguments::{ConfigCommand, DaemonKind};
use self::render::{EffectiveConfig, plain, with_origins};
use pilothouse_console::config_layers::{MergedConfig, RawConfig, Setting};
use pilothouse_console::flags::Output;
use pilothouse_console::host::{homes, host_daemons};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::settings::configured::layered;
use pilothouse_controller::config::ControllerFile;
use pilothouse_router::config::RouterFile;

pub fn dispatch(command: ConfigCommand, console: Console) -> Result<ExitStatus, Failure> {
    let ConfigCommand::Show(mut show) = command;
    // With --role alone, it shows the defaults.
    if show.config.is_none() && show.role.is_none() {
        show.config = homes::any_config();
    }
    let role = match show.role {
        Some(role) => role,
        // Any role will do, because loading fails and names the missing file.
        None if show.config.as_ref().is_some_and(|file| !file.exists()) => DaemonKind::Router,
        // Without a file the detection fails, and asks for `--role`.
        None if show.config.is_none() => detect_role(None).map_err(|failure| {
            failure.or_advice(host_daemons::without_settings(&[homes::CONTROLLER, homes::ROUTER]))
        })?,
        None => detect_role(show.config.as_deref())?,
    };
    let settings = match role {
        DaemonKind::Controller => with_timeouts(layered(show.config.clone(), show.flags.values())?),
        DaemonKind::Router => layered::<RouterFile>(show.config.clone(), show.flags.values())?.settings,
    };
    let view = EffectiveConfig {
        role: role.as_str(),
        settings,
    };
    console.data(&match (show.output.output, show.origin) {
        (Output::Json, _) => json(&view),
        (Output::Table, true) => with_origins(&view, console.style()),
        (Output::Table, false) => plain(&view),
    })?;
    Ok(ExitStatus::Done)
}

/// The settings, with the timeouts that the profile determines.
fn with_timeouts(mut config: MergedConfig<ControllerFile>) -> Vec<Setting> {
    let times = config.written.raft.times();
    for setting in &mut config.settings {
        setting.value = match setting.key.as_str() {
            "raft.heartbeat_ms" => times.heartbeat_ms.into(),
            "raft.election_min_ms" => times.election_min_ms.into(),
            "raft.election_max_ms" => times.election_max_ms.into(),
            _ => continue,
        };
    }
    config.settings
}

/// Detects which daemon a configuration file is for: the daemon that knows more of the file's top-level keys. A tie is
/// an error. A missing or unreadable file counts as empty, and so gives that error too.
pub fn detect_role(file: Option<&Path>) -> Result<DaemonKind, Failure> {
    let text = file.and_then(|path| {
        std::fs::File::open(path)
            .and_then(pilothouse_ops::host::files::text::read)
            .ok()
    });
    // An enrolled router's file may have the key `http` twice, which would not parse.
    let text = pilothouse_console::config_layers::without_enrolled_http(&text.unwrap_or_default());
    let Ok(written) = toml_edit::de::from_str::<Map<String, Value>>(&text) else {
        // Any role will do, because loading fails and names the wrong line.
        return Ok(DaemonKind::Controller);
    };
    let known_keys = |defaults: Value| written.keys().filter(|key| defaults.get(key).is_some()).count();
    let as_controller = known_keys(serde_json::json!(ControllerFile::defaults()));
    let as_router = known_keys(serde_json::json!(RouterFile::defaults()));
    match as_controller.cmp(&as_router) {
        std::cmp::Ordering::Greater => Ok(DaemonKind::Controller),
        std::cmp::Ordering::Less => Ok(DaemonKind::Router),
        std::cmp::Ordering::Equal => {
            Err(Failure::usage("is this a controller or a router?").hint("add --role controller or --role router"))
        }
    }
}
