//! What the first starts of both daemons share: they run alone, and wait for their cluster.

use std::fs::File;
use std::path::Path;

use pilothouse_console::authority_dir::make_private;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::signals;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_ops::health::service_manager::ServiceManager;
use tokio::time::{Duration, Instant};
use tracing::Level;

const RETRY: Backoff = Backoff {
    base: Duration::from_millis(500),
    cap: Duration::from_secs(15),
};
/// The reason for the wait is repeated at most this often.
const NOTED_EVERY: Duration = Duration::from_secs(60);

pub(crate) const OWN_HOME: &str = "each daemon on a machine needs a directory of its own: add --home DIR";

/// Creates a directory, and keeps other starts out of it for as long as the result lives.
pub(crate) fn lock(directory: &Path) -> Result<File, Failure> {
    make_private(directory).map_err(|failure| failure.hint("choose a writable directory, for example with --home"))?;
    let opened = File::open(directory)?;
    match pilothouse_ops::host::files::lock(&opened) {
        Ok(()) => Ok(opened),
        Err(_) => Err(
            Failure::new(format!("another process is setting up {}", directory.display()))
                .hint(format!("let that one run, or stop it first; {OWN_HOME}")),
        ),
    }
}

/// Repeats an attempt for as long as its failure is marked as `passing`, which means that the cause may end by itself.
/// After the first such failure, SIGINT or SIGTERM ends the process with status 0, which loses nothing.
pub(crate) async fn patiently<T>(
    console: Console,
    attempt: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let manager = ServiceManager::from_env();
    let attempts = async {
        let mut failures = 0_u32;
        let mut note_at = Instant::now();
        loop {
            let failure = match attempt().await {
                Err(failure) if failure.is_passing() => failure,
                outcome => return outcome,
            };
            if failures == 0 {
                // The first process of a container has no default signal handlers, so the signal must be handled here.
                let stop = signals::stop_requested()?;
                tokio::spawn(async move {
                    stop.cancelled().await;
                    std::process::exit(0)
                });
            }
            if Instant::now() >= note_at {
                let (reason, hint) = failure.into_texts();
                console.note_at(Level::WARN, &format!("waiting for the cluster: {reason}\nhint: {hint}"));
                note_at = Instant::now() + NOTED_EVERY;
            }
            tokio::time::sleep(delay(RETRY, failures, rand::random())).await;
            failures = failures.saturating_add(1);
        }
    };
    // Meanwhile `keep_waiting` tells systemd that the daemon is ready and alive, so that the host's boot does not wait
    // for the cluster.
    tokio::select! {
        outcome = attempts => outcome,
        () = manager.keep_waiting() => unreachable!("it never returns"),
    }
}
