//! What an operator asks of a running daemon, on its way from the command line to the daemon.

use std::process::Command;

use tokio::sync::{mpsc, oneshot};

use crate::events::{Event, Events, Kind, Subject};
use pilothouse_domain::text::excerpt;

/// Longest part of a reason that a condition repeats.
const REASON_CHARS_MAX: usize = 500;

/// `C` is the daemon's configuration.
#[derive(Debug)]
pub enum Change<C> {
    /// The configuration as it is now, or why it is invalid.
    Reload(Result<C, String>),
    /// Starts the successor.
    Upgrade(Command),
}

#[derive(Debug, Default)]
pub struct Changed {
    pub warnings: Vec<String>,
    /// The process that has taken over, and its version. This one must exit without stopping anything.
    pub successor: Option<(u32, String)>,
}

/// After an error, nothing has changed.
pub type Outcome = Result<Changed, String>;

pub type Changes<C> = mpsc::Receiver<(Change<C>, oneshot::Sender<Outcome>)>;

/// Raises or ends the condition `change_failed`.
pub fn report(outcome: &Outcome, events: &Events) {
    match outcome {
        Ok(_) => events.resolve(Kind::ChangeFailed, &Subject::Itself),
        Err(reason) => {
            // A syntax error quotes its line, which may have a secret, and conditions leave the host.
            let lines: Vec<_> = reason.lines().filter(|line| !line.contains(" |")).collect();
            let message = excerpt(&lines.join(" "), REASON_CHARS_MAX);
            events.raise(Event::ChangeFailed { message });
        }
    }
}
