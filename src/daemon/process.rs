//! Starts a daemon: sets up logging, the runtime, signal handlers and notifications to the service manager.

use std::future::Future;
use std::path::Path;

use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::change::listening::{self, Reloadable, Sources};
use pilothouse_console::config_layers::variables;
use pilothouse_console::host::host_daemons::{self, SYSTEM_SETTINGS};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::{logging, parent, signals};
use pilothouse_console::settings::configured::Daemon;
use pilothouse_ops::ReadySignal;
use pilothouse_ops::change::Changes;
use pilothouse_ops::config::Log;
use pilothouse_ops::health::service_manager::ServiceManager;
use pilothouse_ops::host::descriptors;
use pilothouse_ops::logging::log_queue;

/// Adds a hint to the failure of a daemon that was started without a configuration file. `flag` is the flag with which
/// the daemon sets itself up, such as `--invitation FILE`.
pub(crate) fn without_settings<T: Daemon>(failure: Failure, sources: &Sources, flag: &str) -> Failure {
    if sources.file.is_some() {
        return failure;
    }
    let is_described = !sources.flags.is_empty() || variables().is_ok_and(|variables| !variables.is_empty());
    failure
        .hint(format!(
            "start it with {flag} (`pilothouse help controllers`, `pilothouse help fleet`), or with --config FILE"
        ))
        .or_advice(host_daemons::instead_of_run(T::ROLE, flag).filter(|_| !is_described))
}

fn log_start(role: &str, config: Option<&Path>) {
    let config = config.and_then(|file| std::path::absolute(file).ok());
    // A configuration that was written by hand may lie anywhere, and then the daemon has no home.
    let home = config
        .as_deref()
        .and_then(Path::parent)
        .filter(|home| home.join("tls").is_dir());
    let home = home.filter(|home| *home != Path::new(SYSTEM_SETTINGS));
    tracing::info!(
        version = %env!("CARGO_PKG_VERSION"),
        home = home.map(debug),
        config = config.as_deref().map(debug),
        "starting the {role}"
    );
}

/// Runs a daemon until it returns. `daemon` receives the [`ReadySignal`], which it must send once it is ready, a token
/// that SIGINT or SIGTERM cancels, and the requests for a reload or an upgrade, which it must answer.
///
/// `written` is its configuration as [`Sources::read`] has returned it. `is_successor` is true for the new process of
/// `router upgrade`, which takes over from a running router.
pub(crate) fn run<T: Reloadable, F>(
    log: &Log,
    (sources, written): (Sources, Value),
    is_successor: bool,
    console: Console,
    daemon: impl FnOnce(ReadySignal, CancellationToken, Changes<T::Config>) -> F,
) -> Result<ExitStatus, Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    logging::start(log.format, &log.level, console.err_colour())?;
    log_start(T::ROLE, sources.file.as_deref());
    if let Err(error) = descriptors::raise_limit() {
        tracing::warn!(%error, "cannot raise the limit of open files; the current limit stays in effect");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let stop = signals::stop_requested()?;
        // Start this after the signal handlers, because it sends SIGTERM when the parent ends.
        if sources.exits_with_parent {
            parent::exit_with_it()?;
        }
        let changes = listening::start::<T>(sources, written, stop.clone())?;
        let manager = ServiceManager::from_env();
        let manager = if is_successor {
            manager.silent_at_start()
        } else {
            manager
        };
        let (ready, notifier) = manager.notify_in_background(stop.clone());
        let outcome = daemon(ready, stop, changes).await;
        notifier.finish().await;
        outcome
    });
    log_queue::flush();
    outcome.map(|()| ExitStatus::Done)
}
