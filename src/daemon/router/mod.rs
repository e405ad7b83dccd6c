//! `router …`: runs and checks the router agent, and shows its saved lists.
//!
//! `router upgrade` replaces a running router without cutting its connections. The running process, the predecessor,
//! starts the new binary as `router run --take-over`. That process, the successor, receives the sockets over its
//! standard input.
//!
//! Terms: predecessor, successor in `router/handover/running.rs`.

mod checking;
pub(crate) mod enroll;
pub(crate) mod prepare;
pub(crate) mod render;
mod starts;
pub(crate) mod templates;

use std::path::Path;

pub use self::checking::check;
use self::checking::{check_destinations, check_host, try_templates};
use self::enroll::second::StartFlags;
use self::enroll::{before_run, foreign_token};
use super::arguments::RouterFlags;
use super::change::listening::{Reloadable, Sources};
use super::process;
use crate::host_checks;
use pilothouse_console::flags::Output;
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_console::settings::configured::{configured, moved_home};
use pilothouse_console::settings::moved_home::{MovedHome, StateCopy};
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;
use pilothouse_router::agent::AgentError;
use pilothouse_router::config::{RouterConfig, RouterFile};
use pilothouse_router::handover::{self, Predecessor, RunError};
use pilothouse_router::list_store::{DataOrigin, FloorPolicy, OpenError, inspect, trust};

/// Output of `router example-config`.
pub(crate) const EXAMPLE: &str = include_str!("example-router.toml");

pub(crate) fn show_saved_list(flags: &RouterFlags, output: Output, console: Console) -> Result<ExitStatus, Failure> {
    let config = configured_router(flags)?;
    if !config.data_dir.exists() {
        return Err(Failure::new(format!(
            "{} does not exist: router {} has not run yet",
            config.data_dir.display(),
            config.id
        ))
        .hint("start it with `pilothouse router run`, or name its data directory with --data-dir"));
    }
    let inspection = inspect(&config.data_dir).map_err(anyhow::Error::from)?;
    console.data(&match output {
        Output::Json => json(&inspection),
        Output::Table => render::list(&inspection, console.style()),
    })?;
    Ok(ExitStatus::Done)
}

/// Runs as the successor of an upgrade. After a failure, it tells the router that has started this process why.
pub(crate) fn take_over(flags: &RouterFlags, console: Console) -> Result<ExitStatus, Failure> {
    run(flags, Some(Predecessor::at_standard_input()?), console).map_err(|failure| {
        let (reason, hint) = failure.into_texts();
        let _ = Predecessor::at_standard_input().map(|predecessor| predecessor.report(reason.clone()));
        Failure::new(reason).hint(hint)
    })
}

pub(crate) fn run(
    flags: &RouterFlags,
    predecessor: Option<Predecessor>,
    console: Console,
) -> Result<ExitStatus, Failure> {
    if flags.token_file.is_some() && predecessor.is_none() {
        // This enrolls the router if needed, and so writes the configuration that is read below.
        wait_for(before_run(flags, console))?;
    }
    // If the configuration names a new, empty `data_dir`, the saved state is copied there from the router's old one. A
    // successor skips that, because it must use the directory of the running router.
    let moved = moved_home::<RouterFile>(flags.file(), flags.values());
    let origin = moved.as_ref().map_or(DataOrigin::Configured, MovedHome::data_origin);
    let copied = match moved {
        Some(moved) if predecessor.is_none() => moved.fill_new_data_dir(),
        _ => StateCopy::NotNeeded,
    };
    let mut sources = Sources {
        file: flags.file(),
        flags: flags.values(),
        exits_with_parent: flags.common.exit_with_parent,
        identity: String::new(),
    };
    let read = sources.read::<RouterFile>();
    let (written, config) =
        read.map_err(|why| process::without_settings::<RouterFile>(why, &sources, "--token-file FILE"))?;
    sources.identity = enroll::locations::identity(&config).unwrap_or_default();
    let log = config.log.clone();
    let daemon = |ready, stop, changes| async move {
        if let Some(warning) = homes::misplacement(homes::ROUTER, flags.file()) {
            tracing::warn!("{warning}");
        }
        // The copy was made before the log was set up.
        copied.log();
        let home = starts::home(flags).map(|dir| starts::count(dir, &config.data_dir, origin, predecessor.is_some()));
        // A successor may fail its checks, because the old router then continues. An ordinary start only logs them.
        match predecessor {
            Some(_) => RouterFile::try_out(&config).await?,
            None => log_checks(config.clone()),
        }
        // Conditions are lasting warnings, which the router reports once it runs.
        let mut conditions = Vec::from_iter(foreign_token(flags));
        if let Some(moved) = moved_home::<RouterFile>(flags.file(), flags.values()) {
            conditions.push(moved.at_start()?);
        }
        let id = config.id.clone();
        handover::run(config, home, ready, stop, changes, predecessor, conditions)
            .await
            .map_err(|error| match error {
                RunError::Agent(AgentError::Open(OpenError::Locked { path, holder })) if flags.is_enrolled() => {
                    already_running(flags, &id, &path, holder)
                }
                RunError::Agent(error) => Failure::of(error),
                error => Failure::of(error),
            })
    };
    process::run::<RouterFile, _>(&log, (sources, written), flags.take_over, console, daemon)
}

/// The failure of a second start in the same home. The library's own message suggests another `data_dir`, which would
/// start the same router twice.
fn already_running(flags: &RouterFlags, id: &RouterId, data_dir: &Path, holder: Option<String>) -> Failure {
    let attempt = StartFlags {
        data_dir,
        token_file: flags.token_file.as_deref(),
        id: None,
    };
    let holder = holder.map(|process| format!(" ({process})")).unwrap_or_default();
    Failure::new(format!(
        "router {id} already runs: the data directory {} is in use by another process{holder}",
        data_dir.display()
    ))
    .hint(attempt.hint_for_taken_home(id.as_str()))
}

/// Checks the host in a thread of its own, and logs the results. Neither a failed check nor a disk or nameserver that
/// hangs may keep a router from starting.
fn log_checks(config: RouterConfig) {
    let runtime = tokio::runtime::Handle::current();
    let _ = std::thread::Builder::new().name("checks".into()).spawn(move || {
        for problem in runtime.block_on(check_host(&config)).checks {
            let text = format!("checked {}: {}", problem.code, problem.message);
            match problem.severity {
                Severity::Info => tracing::info!("{text}"),
                Severity::Warning | Severity::Error => tracing::warn!(hint = problem.hint, "{text}"),
            }
        }
    });
}

pub(crate) fn configured_router(flags: &RouterFlags) -> Result<RouterConfig, Failure> {
    configured::<RouterFile>(flags.file(), flags.values())
}

/// `router trust`: assigns a stopped router to `cluster`. This also drops its floor, the record of the last accepted
/// list, below whose version it refuses lists.
pub(crate) fn trust_cluster(
    flags: &RouterFlags,
    cluster: ClusterId,
    floors: FloorPolicy,
    console: Console,
) -> Result<(), Failure> {
    let config = configured_router(flags)?;
    let trusted = trust(&config.data_dir, cluster, floors).map_err(anyhow::Error::from)?;
    let id = &config.id;
    // For the router's own cluster, `trust` succeeds only with `FloorPolicy::Reset`.
    if trusted.before == Some(cluster) {
        let floor = trusted
            .floor_before
            .map_or_else(|| "none".to_owned(), |floor| floor.to_string());
        console.data(&format!(
            "router {id} forgot its floor {floor}: it accepts the next list of cluster {cluster} in any version\n"
        ))?;
    } else {
        let before = trusted
            .before
            .map_or_else(|| "no cluster".to_owned(), |before| format!("cluster {before}"));
        console.data(&format!(
            "router {id} now belongs to cluster {cluster}; before, it belonged to {before}\n"
        ))?;
    }
    for path in &trusted.kept {
        console.note(&format!("kept: {}", path.display()));
    }
    Ok(())
}

impl Reloadable for RouterFile {
    fn log_level(config: &RouterConfig) -> &str {
        &config.log.level
    }

    async fn try_out(config: &RouterConfig) -> Result<(), Failure> {
        // The running agent tries the forwarders, because it holds their ports.
        let mut findings = Findings::default();
        host_checks::certificates(&mut findings, &config.tls);
        check_destinations(config, &[], &mut findings);
        // A start must not fail because of a template, but a reload or an upgrade may.
        if let Ok(inspection) = inspect(&config.data_dir) {
            try_templates(&inspection, config, Severity::Error, &mut findings);
        }
        match findings.failures().next() {
            Some(line) => Err(Failure::new(format!("{}: {}", line.code, line.message))),
            None => Ok(()),
        }
    }

    fn needs_restart(key: &str) -> bool {
        ["id", "data_dir", "log.format"].contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example_tests::assert_example_is_complete;
    use pilothouse_console::config_layers::RawConfig as _;
    use pilothouse_tls::TlsFile;

    #[test]
    fn example_configuration_has_every_key() {
        assert_example_is_complete::<RouterFile>(EXAMPLE);
    }

    #[test]
    fn shown_defaults_match_the_effective_ones() {
        let minimal = || RouterFile {
            id: Some("edge-1".into()),
            data_dir: Some("/d".into()),
            seeds: vec!["https://127.0.0.1:7002".into()],
            tls: TlsFile {
                dir: Some("/t".into()),
                ..TlsFile::default()
            },
            ..RouterFile::default()
        };
        let defaults = RouterFile::defaults();
        let shown = RouterFile {
            sessions: defaults.sessions,
            log: defaults.log,
            tls: TlsFile {
                dir: Some("/t".into()),
                ..defaults.tls
            },
            ..minimal()
        };
        assert_eq!(minimal().validate().unwrap(), shown.validate().unwrap());
    }
}
