//! Starts a daemon: sets up logging, the runtime, signal handlers and notifications to the service manager.

use std::future::Future;

use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::change::listening::{self, Reloadable, Sources};
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::process::{logging, parent, signals};
use pilothouse_ops::change::Changes;
use pilothouse_ops::config::Log;
use pilothouse_ops::service_manager::ServiceManager;
use pilothouse_ops::{ReadySignal, descriptors, log_queue};

/// Names the short way to a daemon that has no configuration file.
pub(crate) fn without_settings(failure: Failure, file: Option<std::path::PathBuf>, flag: &str) -> Failure {
    match file {
        Some(_) => failure,
        None => failure.hint(format!(
            "start it with {flag} (`pilothouse help controllers`, `pilothouse help fleet`), or with --config FILE"
        )),
    }
}

/// Runs a daemon until it returns. A signal cancels the token that it receives. It must send the [`ReadySignal`] once
/// it is ready, and answer the changes. `written` is its configuration as [`Sources::read`] has returned it.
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
