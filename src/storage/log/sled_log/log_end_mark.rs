//! The file `tail`, beside the sled database, records how far the log had reached.
//!
//! When sled finds a damaged part of its file, it assumes that a crash interrupted the write, and silently drops that
//! part and everything after it, acknowledged entries included. With this file, the next start rejects a log that
//! became shorter.
//!
//! The mark is the index in this file. It is raised after a sync, at most once per [`MARK_EVERY`], and when the
//! `SledLog` is dropped. So the mark may be behind the log, but is never ahead of it.
//!
//! Terms: mark in `storage/error.rs`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::LogError;
use crate::error::engine_error;
use crate::files::disk;
use crate::log::record::damaged;

/// The shortest interval between two updates while the log grows. Each update costs two fsyncs.
const MARK_EVERY: Duration = Duration::from_millis(500);
pub(crate) const FILE: &str = "tail";
const TITLE: &str = "pilothouse log reaches";

#[derive(Debug)]
pub(crate) struct LogEndMark {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    /// The index in the file; `None` if there is no file.
    marked: Option<u64>,
    truncations: u64,
    /// When `LogEndMark::write` last tried to update the file; `None` if it has not since the log was opened.
    written: Option<Instant>,
}

impl LogEndMark {
    /// Reads the mark in `directory`; a new log has none.
    pub(crate) fn open(directory: &Path) -> Result<Self, LogError> {
        let path = directory.join(FILE);
        let marked = match fs::read_to_string(&path) {
            Ok(text) => Some(parse(&text).ok_or_else(|| damaged(path.display().to_string(), "it contains no index"))?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(engine_error("read the end mark of the log")(error)),
        };
        Ok(Self {
            path,
            state: Mutex::new(State {
                marked,
                truncations: 0,
                written: None,
            }),
        })
    }

    /// Rejects the log if it had once reached further than `last`, which is its end with purged entries included.
    pub(crate) fn check(&self, last: Option<u64>) -> Result<(), LogError> {
        match self.state.lock().marked {
            Some(marked) if last.is_none_or(|last| last < marked) => Err(LogError::Shortened {
                marked,
                last: last.unwrap_or(0),
            }),
            _ => Ok(()),
        }
    }

    /// How often the log was truncated. Read before a sync and passed to [`LogEndMark::synced`]: if the log was
    /// truncated in between, the end that the sync covered may be gone.
    pub(crate) fn truncations(&self) -> u64 {
        self.state.lock().truncations
    }

    /// Notes that the log is durable up to `last`, and updates the mark if that is due. A failed update is harmless,
    /// because the mark may be behind the log. `truncations` is what `truncations()` returned before the sync.
    pub(crate) fn synced(&self, last: u64, truncations: u64) {
        let mut state = self.state.lock();
        let due = state.truncations == truncations && state.written.is_none_or(|at| at.elapsed() >= MARK_EVERY);
        if due && state.marked.is_none_or(|marked| marked < last) {
            self.write(&mut state, last);
        }
    }

    /// Notes that the log is closed, and ends at `last`.
    pub(crate) fn closed(&self, last: u64) {
        let mut state = self.state.lock();
        if state.marked != Some(last) {
            self.write(&mut state, last);
        }
    }

    /// Counts a truncation, and lowers the mark to `last` if it is higher; `None` removes the file. Called before the
    /// entries after `last` are removed, so that the mark is never ahead.
    pub(crate) fn prepare_truncation(&self, last: Option<u64>) -> Result<(), LogError> {
        let mut state = self.state.lock();
        state.truncations += 1;
        // `None` is less than any index.
        if state.marked <= last {
            return Ok(());
        }
        let written = match last {
            Some(last) => disk::replace(&self.path, content(last).as_bytes()),
            None => fs::remove_file(&self.path).and_then(|()| disk::sync_parent(&self.path)),
        };
        written.map_err(engine_error("lower the end mark of the log"))?;
        state.marked = last;
        Ok(())
    }

    fn write(&self, state: &mut State, last: u64) {
        match disk::replace(&self.path, content(last).as_bytes()) {
            Ok(()) => state.marked = Some(last),
            Err(error) => tracing::debug!(%error, "cannot update the end mark of the log"),
        }
        state.written = Some(Instant::now());
    }
}

fn content(last: u64) -> String {
    format!("{TITLE} {last}\n")
}

fn parse(text: &str) -> Option<u64> {
    text.strip_prefix(TITLE)?.strip_suffix('\n')?.trim_start().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_log_that_lost_its_end_but_not_a_truncated_one() {
        let folder = tempfile::tempdir().unwrap();
        let mark = LogEndMark::open(folder.path()).unwrap();
        assert!(mark.check(None).is_ok(), "a new log");
        mark.synced(41, 0);
        mark.synced(42, 0);
        mark.closed(42);
        let mark = LogEndMark::open(folder.path()).unwrap();
        assert!(mark.check(Some(42)).is_ok() && mark.check(Some(43)).is_ok());
        assert!(matches!(
            mark.check(Some(41)),
            Err(LogError::Shortened { marked: 42, last: 41 })
        ));
        assert!(mark.check(None).is_err());
        mark.prepare_truncation(Some(7)).unwrap();
        assert!(LogEndMark::open(folder.path()).unwrap().check(Some(7)).is_ok());
        mark.prepare_truncation(None).unwrap();
        assert!(LogEndMark::open(folder.path()).unwrap().check(None).is_ok());
    }

    #[test]
    fn ignores_a_sync_during_which_the_log_was_truncated() {
        let folder = tempfile::tempdir().unwrap();
        let mark = LogEndMark::open(folder.path()).unwrap();
        let before = mark.truncations();
        mark.prepare_truncation(Some(50)).unwrap();
        mark.synced(100, before);
        assert!(LogEndMark::open(folder.path()).unwrap().check(Some(50)).is_ok());
    }

    #[test]
    fn rejects_a_damaged_mark() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "").unwrap();
        assert!(matches!(LogEndMark::open(folder.path()), Err(LogError::Damaged { .. })));
    }
}
