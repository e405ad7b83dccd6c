//! Progress of a command on stderr: one line per step, and on a terminal a live status line below them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::console::Console;

/// Refresh interval of the live line.
const TICK: Duration = Duration::from_millis(120);

/// Whether a live line is shown. A terminal has room for one.
static LIVE: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
pub struct Progress {
    console: Console,
    live: Option<ProgressBar>,
}

impl Progress {
    /// Starts the display. The live line shows `what` and the elapsed time.
    #[must_use]
    pub fn begin(console: Console, what: &str) -> Self {
        let live = (console.err_terminal() && !LIVE.swap(true, Ordering::Relaxed)).then(|| {
            let live = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            live.set_style(
                ProgressStyle::with_template("{spinner} {elapsed} {msg}")
                    .unwrap_or_else(|_| ProgressStyle::default_spinner()),
            );
            live.set_message(what.to_owned());
            live.enable_steady_tick(TICK);
            live
        });
        Self { console, live }
    }

    /// Prints a step. Earlier steps stay visible.
    pub fn step(&self, message: &str) {
        let line = format!("  {message}");
        match &self.live {
            Some(live) => live.println(line),
            None => self.console.note(&line),
        }
    }

    /// Replaces the text of the live line.
    pub fn so_far(&self, message: String) {
        if let Some(live) = &self.live {
            live.set_message(message);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(live) = &self.live {
            live.finish_and_clear();
            LIVE.store(false, Ordering::Relaxed);
        }
    }
}
