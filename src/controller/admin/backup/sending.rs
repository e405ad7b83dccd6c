//! Runs the operator's command `after_save`, which copies a backup to another host. It runs beside the saving, so that a
//! remote host that hangs holds up no local backup. When a run ends, the next one gets the newest backup.

use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::files::SavedSnapshot;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::host::command::{self, CommandError};

/// Longest run of the command. It is ended sooner if backups are due more often.
const AFTER_SAVE_MAX: Duration = Duration::from_secs(3_600);
/// An operator is alerted once the command has run for this long. It may still succeed.
const SLOW_AFTER: Duration = Duration::from_secs(300);
/// Shortest and longest pause before a failed step of a backup is repeated.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(5),
    cap: Duration::from_secs(1_800),
};

/// The failures in a row of one step of a backup.
#[derive(Debug, Default)]
pub(super) struct Failures {
    count: u32,
    /// The message of the last one, and when the step is repeated.
    last: Option<(String, Instant)>,
}

impl Failures {
    /// The pause until the next attempt is at most `every`, the interval of the backups.
    pub(super) fn add(&mut self, message: String, every: Duration, random: u32) {
        let pause = retry::delay(AGAIN, self.count, random).min(every);
        self.last = Some((message, Instant::now() + pause));
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn allows_attempt(&self) -> bool {
        self.last
            .as_ref()
            .is_none_or(|(_, retry_at)| Instant::now() >= *retry_at)
    }

    pub(super) fn message(&self) -> Option<String> {
        self.last.as_ref().map(|(message, _)| message.clone())
    }
}

struct Run {
    saved: SavedSnapshot,
    began: Instant,
    task: AbortOnDropHandle<Result<(), CommandError>>,
}

pub(super) struct BackupSender {
    line: String,
    every: Duration,
    run: Option<Run>,
    /// The newest backup, until the command has succeeded for it.
    unsent: Option<SavedSnapshot>,
    /// Whether the command has not been started for that backup yet.
    is_untried: bool,
    failures: Failures,
}

impl BackupSender {
    pub(super) fn new(line: String, every: Duration) -> Self {
        Self {
            line,
            every,
            run: None,
            unsent: None,
            is_untried: false,
            failures: Failures::default(),
        }
    }

    pub(super) fn offer(&mut self, newest: SavedSnapshot) {
        self.unsent = Some(newest);
        self.is_untried = true;
    }

    pub(super) fn file_in_use(&self) -> Option<&Path> {
        self.run.as_ref().map(|run| run.saved.file.as_path())
    }

    /// Whether the command keeps failing for a backup that was deleted. A command that runs may have moved the file.
    pub(super) fn lacks_its_file(&self) -> bool {
        self.run.is_none() && self.unsent.as_ref().is_some_and(|unsent| !unsent.file.exists())
    }

    /// Takes the result of a run that has ended, and starts the next run if one is due. Returns the time of the backup
    /// that has just been copied.
    pub(super) async fn advance(&mut self, random: u32) -> Option<SystemTime> {
        let copied = match self.run.take_if(|run| run.task.is_finished()) {
            Some(run) => self.finish(run, random).await,
            None => None,
        };
        if self.run.is_none()
            && (self.is_untried || self.failures.allows_attempt())
            && let Some(saved) = self.unsent.clone()
        {
            self.is_untried = false;
            self.run = Some(self.start(saved));
        }
        copied
    }

    /// What keeps the backups from the other host, if anything does.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let Some(slow) = self.run.as_ref().filter(|run| now >= run.began + SLOW_AFTER) else {
            return self.failures.message();
        };
        let minutes = SLOW_AFTER.as_secs() / 60;
        let file = slow.saved.file.display();
        Some(format!(
            "backup.after_save for {file} has run for more than {minutes} minutes"
        ))
    }

    fn start(&self, saved: SavedSnapshot) -> Run {
        let line = self.line.clone();
        let limit = self.every.min(AFTER_SAVE_MAX);
        let file = saved.file.clone();
        let running = async move { command::run(&line, limit, &[("SNAPSHOT_FILE", file.as_os_str())]).await };
        Run {
            saved,
            began: Instant::now(),
            task: AbortOnDropHandle::new(tokio::spawn(running)),
        }
    }

    async fn finish(&mut self, run: Run, random: u32) -> Option<SystemTime> {
        let outcome = run
            .task
            .await
            .unwrap_or_else(|why| Err(std::io::Error::from(why).into()));
        if let Err(why) = outcome {
            let message = format!("backup.after_save for {}: {why}", run.saved.file.display());
            self.failures.add(message, self.every, random);
            return None;
        }
        self.failures = Failures::default();
        self.unsent.take_if(|unsent| *unsent == run.saved);
        Some(run.saved.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_that_hangs_is_reported_after_five_minutes() {
        let mut sender = BackupSender::new("sleep 60".into(), AFTER_SAVE_MAX);
        sender.offer(SavedSnapshot {
            file: "first".into(),
            at: SystemTime::UNIX_EPOCH,
        });
        assert_eq!(sender.advance(0).await, None);
        assert_eq!(sender.file_in_use(), Some(Path::new("first")));
        assert_eq!(sender.problem(Instant::now()), None);
        assert!(sender.problem(Instant::now() + SLOW_AFTER).is_some());
    }
}
