//! Starts a daemon: sets up logging, the runtime, signal handlers and notifications to the service manager.

use std::future::Future;

use tokio_util::sync::CancellationToken;

use super::arguments::CommonFlags;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::process::{logging, parent, signals};
use pilothouse_ops::config::LogFormat;
use pilothouse_ops::service_manager::ServiceManager;
use pilothouse_ops::{ReadySignal, descriptors, log_queue};

/// Names the short way to a daemon that has no configuration file.
pub(crate) fn without_settings(failure: Failure, file: Option<std::path::PathBuf>, flag: &str) -> Failure {
    match file {
        Some(_) => failure,
        None => failure.hint(format!(
            "start it with {flag} (`pilothouse help setup`), or with --config FILE"
        )),
    }
}

/// Runs a daemon until it returns. A signal cancels the token that it receives. It must send the [`ReadySignal`] once
/// it is ready. `reload` reads the log filter from the configuration again.
pub(crate) fn run<F>(
    (format, filter): (LogFormat, &str),
    reload: impl Fn() -> Result<String, Failure> + Send + 'static,
    flags: &CommonFlags,
    console: Console,
    daemon: impl FnOnce(ReadySignal, CancellationToken) -> F,
) -> Result<ExitStatus, Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    logging::start(format, filter, console.err_colour())?;
    if let Err(error) = descriptors::raise_limit() {
        tracing::warn!(%error, "cannot raise the limit of open files; the current limit stays in effect");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let stop = signals::stop_requested()?;
        signals::reload_log_filter(move || reload().map_err(|why| why.into_error().to_string()))?;
        // Start this after the signal handlers, because it sends SIGTERM when the parent ends.
        if flags.exit_with_parent {
            parent::exit_with_it()?;
        }
        let (ready, notifier) = ServiceManager::from_env().notify_in_background(stop.clone());
        let outcome = daemon(ready, stop).await;
        notifier.finish().await;
        outcome
    });
    log_queue::flush();
    outcome.map(|()| ExitStatus::Done)
}
