//! Output of commands: data to stdout, everything else to stderr. Colour is used only on terminals without `NO_COLOR`.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tracing::Level;

use super::journal;

/// A note that begins with this gets the priority of a warning in systemd's journal.
const WARNING_LABEL: &str = "warning:";
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Whether writing data to stdout has failed for another reason than a closed pipe. It is global, because stdout is.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Emphasis of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Plain,
    /// Bold, for headings.
    Strong,
    /// Red, for errors.
    Bad,
    /// Yellow, for warnings.
    Doubtful,
}

/// How results are laid out.
#[derive(Debug, Clone, Copy)]
pub struct Style {
    pub colour: bool,
    /// Most characters in a line of a table.
    pub columns: usize,
}

impl Style {
    /// For pipes and files, whose readers expect one line for each row.
    pub const PLAIN: Self = Self {
        colour: false,
        columns: usize::MAX,
    };
}

#[derive(Debug, Clone, Copy)]
pub struct Console {
    out_colour: bool,
    err_colour: bool,
    err_terminal: bool,
}

impl Console {
    pub fn detect() -> Self {
        let is_colour_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let is_out_terminal = io::stdout().is_terminal();
        let is_err_terminal = io::stderr().is_terminal();
        Self {
            out_colour: is_out_terminal && !is_colour_unwanted,
            err_colour: is_err_terminal && !is_colour_unwanted,
            err_terminal: is_err_terminal,
        }
    }

    /// The style of stdout. It reads the width each time, because a window may be resized during `--watch`.
    pub fn style(&self) -> Style {
        Style {
            colour: self.out_colour,
            columns: terminal_columns(io::stdout()).unwrap_or(Style::PLAIN.columns),
        }
    }

    pub fn err_colour(&self) -> bool {
        self.err_colour
    }

    pub(crate) fn err_terminal(&self) -> bool {
        self.err_terminal
    }

    /// Writes data to stdout. A closed pipe, as in `| head`, is not an error.
    pub fn data(&self, text: &str) -> io::Result<()> {
        self.more_data(text).map(drop)
    }

    /// Like [`Self::data`], for endless output. Returns false once the pipe is closed.
    pub fn more_data(&self, text: &str) -> io::Result<bool> {
        let mut out = io::stdout().lock();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            // Writing an empty text succeeds even on a closed pipe, so the pipe is checked too.
            Ok(()) => Ok(!is_closed(out.as_fd())),
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
            Err(error) => {
                HAS_FAILED.store(true, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    /// Writes a secret that is not shown again, so a closed pipe is an error.
    pub fn secret(&self, text: &str) -> io::Result<()> {
        let mut out = self.private_stdout()?;
        out.write_all(text.as_bytes())?;
        if out.metadata()?.is_file() {
            out.sync_all()
        } else {
            Ok(())
        }
    }

    /// Stdout, for a secret. If it leads to a file whose mode this user can change, other users lose their access first.
    pub fn private_stdout(&self) -> io::Result<File> {
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let target = out.metadata()?;
        if target.is_file() && target.mode() & 0o077 != 0 {
            // This fails for another user's file, and on a share without modes. Who may read the file is then its
            // owner's choice, as with a pipe. The shell has already emptied it, so a refusal would only lose a backup.
            _ = out.set_permissions(Permissions::from_mode(0o600));
        }
        Ok(out)
    }

    /// Whether a write to stdout has failed, as on a full disk.
    pub(crate) fn has_failed(&self) -> bool {
        HAS_FAILED.load(Ordering::Relaxed)
    }

    /// Returns once the reader of stdout is gone.
    pub async fn closed(&self) {
        while !is_closed(io::stdout().as_fd()) {
            tokio::time::sleep(CLOSED_CHECK_INTERVAL).await;
        }
    }

    /// Writes a line to stderr, and wraps it on a terminal. Failures are ignored, because there is no other place to
    /// report them.
    pub fn note(&self, line: &str) {
        let level = if line.starts_with(WARNING_LABEL) {
            Level::WARN
        } else {
            Level::INFO
        };
        self.note_at(level, line);
    }

    /// Like [`Self::note`]. The level matters only if stderr leads to the journal.
    pub fn note_at(&self, level: Level, line: &str) {
        // In `tracing`, the levels below `INFO` are the more severe ones: `WARN` and `ERROR`.
        if level < Level::INFO && journal::is_stderr() {
            let prefix = journal::prefix(level);
            let _ = writeln!(
                io::stderr().lock(),
                "{prefix}{}",
                line.replace('\n', &format!("\n{prefix}"))
            );
            return;
        }
        let wrapped = terminal_columns(io::stderr()).map(|columns| super::wrap::note(line, columns));
        let _ = writeln!(io::stderr().lock(), "{}", wrapped.as_deref().unwrap_or(line));
    }

    pub fn err_paint(&self, tone: Tone, text: &str) -> String {
        paint(self.err_colour, tone, text)
    }
}

/// The width of an output if it is a terminal. `COLUMNS` overrides what the terminal reports.
fn terminal_columns(output: impl IsTerminal + AsFd) -> Option<usize> {
    if !output.is_terminal() {
        return None;
    }
    if let Ok(stated) = std::env::var("COLUMNS")
        && let Ok(columns @ 1..) = stated.parse::<usize>()
    {
        return Some(columns);
    }
    let (width, _height) = terminal_size::terminal_size_of(output)?;
    Some(width.0.into())
}

/// Whether the reader of a pipe, or the terminal, is gone.
fn is_closed(output: BorrowedFd<'_>) -> bool {
    // No flag has to be requested: errors are always reported.
    let mut polled = [PollFd::new(output, PollFlags::empty())];
    poll(&mut polled, PollTimeout::ZERO).is_ok_and(|count| count > 0)
}

pub fn paint(colour: bool, tone: Tone, text: &str) -> String {
    let code = match tone {
        Tone::Strong => "1",
        Tone::Bad => "31",
        Tone::Doubtful => "33",
        Tone::Plain => return text.to_owned(),
    };
    if colour {
        format!("\x1b[{code}m{text}\x1b[0m")
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_that_the_reader_of_a_pipe_is_gone() {
        let (reader, writer) = io::pipe().unwrap();
        assert!(!is_closed(writer.as_fd()));
        drop(reader);
        // The child of another test may have inherited the reader for a moment.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while !is_closed(writer.as_fd()) {
            assert!(std::time::Instant::now() < deadline, "the pipe still counts as open");
        }
    }
}
