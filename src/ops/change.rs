//! A request to reload the configuration or to upgrade in place, as a running daemon receives it. The command line's
//! code receives the request, and passes it to the daemon through [`Changes`].

use std::process::Command;

use tokio::sync::{mpsc, oneshot};

use crate::events::{Event, Events, Kind, Subject};
use pilothouse_domain::text::excerpt;

/// Longest part of a reason that a condition repeats.
const REASON_CHARS_MAX: usize = 500;

/// A request to a running daemon. `C` is the daemon's configuration.
#[derive(Debug)]
pub enum Change<C> {
    /// Apply this configuration, which was just read from its files.
    Reload(C),
    /// Hand the daemon's sockets and work over to a new process.
    Upgrade {
        /// The command that starts the new process.
        successor: Command,
        /// The configuration that the successor will read; `None` if this release does not accept it, which a later
        /// release may.
        config: Option<C>,
    },
    /// The request was refused before it reached the daemon, which only reports the reason. The reason contains no
    /// secret.
    Refused(String),
}

/// The result of a reload or an upgrade that has succeeded.
#[derive(Debug, Default)]
pub struct Changed {
    pub warnings: Vec<String>,
    /// The configuration keys that name a file whose content has changed.
    pub edited: Vec<String>,
    /// The process id and the version of the process that has taken over after an upgrade. The present process must
    /// then exit without stopping anything.
    pub successor: Option<(u32, String)>,
}

/// The daemon's answer to a [`Change`]. After an error, nothing has changed.
pub type Outcome = Result<Changed, String>;

/// The requests that a daemon receives, each with the channel for its answer.
pub type Changes<C> = mpsc::Receiver<(Change<C>, oneshot::Sender<Outcome>)>;

/// Reports a failed change as the condition `change_failed`, which lasts until a change succeeds.
pub fn report(outcome: &Outcome, events: &Events) {
    match outcome {
        Ok(_) => events.resolve(Kind::ChangeFailed, &Subject::Itself),
        Err(reason) => {
            let message = excerpt(&reason.replace('\n', " "), REASON_CHARS_MAX);
            events.raise(Event::ChangeFailed { message });
        }
    }
}
