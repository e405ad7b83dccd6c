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
    /// The configuration as it is now.
    Reload(C),
    Upgrade {
        successor: Command,
        /// What the successor will read; `None` if only a later release may understand it.
        config: Option<C>,
    },
    /// The request was refused for this reason, which has no secret. The daemon only reports it.
    Refused(String),
}

#[derive(Debug, Default)]
pub struct Changed {
    pub warnings: Vec<String>,
    /// Keys that name a file whose content has changed.
    pub edited: Vec<String>,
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
            let message = excerpt(&reason.replace('\n', " "), REASON_CHARS_MAX);
            events.raise(Event::ChangeFailed { message });
        }
    }
}
