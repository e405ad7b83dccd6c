//! Signal handling of daemons: the first SIGINT or SIGTERM starts a shutdown, the second one ends the process at once.
//! SIGHUP reloads the configuration, in `daemon::change`. SIGUSR1, SIGUSR2 and SIGALRM, which would end the process by
//! default, are logged and ignored.

use std::io;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::output::console::Console;
use crate::output::exit::ExitStatus;
use pilothouse_ops::logging::log_queue;

/// A process that a signal ended has this exit code plus the signal's number.
const SIGNALLED: i32 = 128;
const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;
/// A repeated signal within this time counts once, because a supervisor may signal both the process and its group.
const SAME_WITHIN: Duration = Duration::from_millis(500);
/// A signal with its name.
type NamedSignal = (fn() -> SignalKind, &'static str);
/// Signals that daemons log and ignore.
const IGNORED: [NamedSignal; 3] = [
    (SignalKind::user_defined1, "SIGUSR1"),
    (SignalKind::user_defined2, "SIGUSR2"),
    (SignalKind::alarm, "SIGALRM"),
];

/// Installs the handlers. The first SIGINT or SIGTERM cancels the token.
///
/// # Errors
/// If the handlers cannot be installed.
pub fn stop_requested() -> io::Result<CancellationToken> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = CancellationToken::new();
    let stopping = stop.clone();
    for (kind, name) in IGNORED {
        let mut ignored = signal(kind())?;
        tokio::spawn(async move {
            while ignored.recv().await.is_some() {
                tracing::info!(
                    signal = name,
                    "signal ignored: certificates are reloaded automatically, other settings at SIGHUP"
                );
            }
        });
    }
    tokio::spawn(async move {
        let mut last = None::<(i32, Instant)>;
        loop {
            let number = tokio::select! {
                _ = interrupt.recv() => SIGINT,
                _ = terminate.recv() => SIGTERM,
            };
            let received = (number, Instant::now());
            let previous = last.replace(received);
            if previous.is_some_and(|previous| is_repetition(previous, received)) {
                continue;
            }
            if stopping.is_cancelled() {
                tracing::warn!(number, "ending at once after a second signal");
                log_queue::flush();
                std::process::exit(SIGNALLED + number);
            }
            tracing::info!(number, "stopping; a second signal ends the process at once");
            stopping.cancel();
        }
    });
    Ok(stop)
}

fn is_repetition((first, then): (i32, Instant), (second, now): (i32, Instant)) -> bool {
    first == second && now - then < SAME_WITHIN
}

/// Makes Ctrl-C end a command with this message. It has its own thread, because the command may wait for input.
///
/// # Errors
/// If the handler cannot be installed.
pub fn explain_interruption(message: &'static str, console: Console) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut interrupt = {
        let _entered = runtime.enter();
        signal(SignalKind::interrupt())?
    };
    let waiting = std::thread::Builder::new().spawn(move || {
        runtime.block_on(interrupt.recv());
        console.note(message);
        std::process::exit(ExitStatus::Failed.code().into());
    });
    waiting.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_signal_within_half_a_second_counts_once() {
        let then = Instant::now();
        let repeats = |(number, ms)| is_repetition((SIGTERM, then), (number, then + Duration::from_millis(ms)));
        assert_eq!(
            [(SIGTERM, 1), (SIGINT, 1), (SIGTERM, 500)].map(repeats),
            [true, false, false]
        );
    }
}
