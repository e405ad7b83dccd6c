//! Progress of a command on stderr: one line per step, and on a terminal a live status line below them.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;

use super::console::Console;

/// Refresh interval of the live line.
const TICK: Duration = Duration::from_millis(120);
/// A command that waits for longer than this says what it waits for, also in a script's log.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The time between two lines that say what a command waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(15);

/// Whether some `Progress` shows a live line. A terminal has room for only one.
static LIVE: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
pub struct Progress {
    console: Console,
    /// The live line. It is `None` if stderr is no terminal, or if another `Progress` had the line when this one began.
    live: Option<ProgressBar>,
    began: Instant,
    /// The number of lines that `waiting` has printed.
    reminders: AtomicU32,
}

impl Progress {
    /// Starts the display. The live line shows `what` and the elapsed time.
    pub fn begin(console: Console, what: &str) -> Self {
        let mut live = None;
        if console.err_terminal() && !LIVE.swap(true, Ordering::Relaxed) {
            live = Some(live_line(what));
        }
        Self {
            console,
            live,
            began: Instant::now(),
            reminders: AtomicU32::new(0),
        }
    }

    /// Prints a step. Earlier steps stay visible.
    pub fn step(&self, message: &str) {
        let line = format!("  {message}");
        match &self.live {
            Some(live) => live.println(line),
            None => self.console.note(&line),
        }
    }

    /// Says what the command waits for: in the live line, or else now and then in a line of its own.
    pub fn waiting(&self, message: String) {
        let due = SILENCE_MAX + REMINDER_INTERVAL * self.reminders.load(Ordering::Relaxed);
        if self.live.is_none() && self.began.elapsed() >= due {
            self.console.note(&message);
            self.reminders.fetch_add(1, Ordering::Relaxed);
        }
        self.so_far(message);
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

fn live_line(what: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{spinner} {elapsed} {msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    let live = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    live.set_style(style);
    live.set_message(what.to_owned());
    live.enable_steady_tick(TICK);
    live
}

/// Prints `line` if the work takes long. A command that repeats the work prints it only once.
pub async fn announced<T>(line: &str, work: impl Future<Output = T>) -> T {
    static LAST_ANNOUNCED: Mutex<String> = Mutex::new(String::new());
    let mut work = Box::pin(work);
    if let Ok(result) = tokio::time::timeout(SILENCE_MAX, &mut work).await {
        return result;
    }
    let previous = std::mem::replace(&mut *LAST_ANNOUNCED.lock(), line.to_owned());
    if previous != line {
        Console::detect().note(line);
    }
    work.await
}
