//! The queue between the log and stderr. A thread writes the lines, so a reader of stderr that stops does not block the
//! process. Lines that exceed the queue are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of the newest lines that are kept for `pilothouse debug bundle`.
const TAIL_BYTES_MAX: usize = 256 * 1024;
/// Longest wait for the last lines when the process ends.
const FLUSHED_WITHIN: Duration = Duration::from_secs(1);

static LOG: OnceLock<LogQueue> = OnceLock::new();

/// Lines that wait to be written. Clones share them.
#[derive(Debug, Clone)]
pub struct LogQueue {
    shared: Arc<Shared>,
    /// What stderr gets before each line, such as the line's priority for journald.
    prefix: &'static str,
}

#[derive(Debug, Default)]
struct Shared {
    waiting: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    /// The lines that wait to be written.
    text: Vec<u8>,
    /// The newest lines, whether they were written or not.
    tail: VecDeque<u8>,
    /// Whether the thread is writing lines that it took from the queue.
    writing: bool,
    /// How many lines did not fit into the queue since the last warning about that.
    dropped: u64,
}

impl LogQueue {
    /// The queue in front of stderr. The whole process shares it.
    ///
    /// # Errors
    /// The system cannot start the thread that writes.
    pub fn stderr() -> io::Result<Self> {
        if let Some(queue) = LOG.get() {
            return Ok(queue.clone());
        }
        let queue = Self::to(io::stderr())?;
        Ok(LOG.get_or_init(|| queue).clone())
    }

    /// A clone that writes this before each line. The lines of [`tail`] have no prefix.
    #[must_use]
    pub fn with_prefix(&self, prefix: &'static str) -> Self {
        Self { prefix, ..self.clone() }
    }

    fn to(output: impl Write + Send + 'static) -> io::Result<Self> {
        let queue = Self {
            shared: Arc::default(),
            prefix: "",
        };
        let shared = Arc::clone(&queue.shared);
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || shared.write_to(output))?;
        Ok(queue)
    }

    /// Waits until all lines are written, for at most [`FLUSHED_WITHIN`].
    fn flush_lines(&self) {
        let mut waiting = self.shared.lock();
        let pending = |waiting: &mut Backlog| waiting.writing || !waiting.text.is_empty();
        self.shared
            .changed
            .wait_while_for(&mut waiting, pending, FLUSHED_WITHIN);
    }
}

/// Waits up to a second for the last log lines to be written. Call it before the process ends.
pub fn flush() {
    if let Some(queue) = LOG.get() {
        queue.flush_lines();
    }
}

/// The newest lines of the log.
pub fn tail() -> String {
    let Some(queue) = LOG.get() else {
        return String::new();
    };
    let mut backlog = queue.shared.lock();
    String::from_utf8_lossy(backlog.tail.make_contiguous()).into_owned()
}

impl Backlog {
    fn add_to_tail(&mut self, line: &[u8]) {
        self.tail.extend(line);
        while self.tail.len() > TAIL_BYTES_MAX {
            let end = self
                .tail
                .iter()
                .position(|byte| *byte == b'\n')
                .map_or(self.tail.len(), |at| at + 1);
            self.tail.drain(..end);
        }
    }
}

impl Shared {
    /// The loop of the writing thread, which never returns. It sleeps while the queue is empty.
    fn write_to(&self, mut output: impl Write) {
        let mut waiting = self.lock();
        loop {
            if waiting.text.is_empty() {
                self.changed.wait(&mut waiting);
                continue;
            }
            let text = std::mem::take(&mut waiting.text);
            waiting.writing = true;
            drop(waiting);
            // A closed stderr does not matter: then nothing reads the log.
            let _ = output.write_all(&text).and_then(|()| output.flush());
            waiting = self.lock();
            waiting.writing = false;
            let dropped = std::mem::take(&mut waiting.dropped);
            self.changed.notify_all();
            // The warning goes through this queue too, so the lock must be released for it.
            if dropped > 0 {
                drop(waiting);
                tracing::warn!(dropped, "log lines were dropped: stderr was not read quickly enough");
                waiting = self.lock();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Backlog> {
        self.waiting.lock()
    }
}

/// Each write must be one complete line.
impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut waiting = self.shared.lock();
        waiting.add_to_tail(line);
        if waiting.text.len() + line.len() <= WAITING_BYTES_MAX {
            // A message may have line breaks of its own.
            for part in line.split_inclusive(|byte| *byte == b'\n') {
                waiting.text.extend_from_slice(self.prefix.as_bytes());
                waiting.text.extend_from_slice(part);
            }
            self.shared.changed.notify_all();
        } else {
            waiting.dropped += 1;
        }
        Ok(line.len())
    }

    /// Does not wait for the thread. The function `flush` of this module does.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    /// A reader that takes text only when the test asks for it.
    struct Slow(SyncSender<Vec<u8>>);

    impl Write for Slow {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            self.0.send(text.to_vec()).map_err(io::Error::other)?;
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn next(read: &Receiver<Vec<u8>>) -> usize {
        read.recv_timeout(Duration::from_secs(60))
            .expect("the thread writes")
            .len()
    }

    #[test]
    fn drops_lines_beyond_the_limit_if_stderr_is_not_read() {
        let (output, read) = sync_channel(0);
        let mut queue = LogQueue::to(Slow(output)).unwrap();
        let line = [b'x'; 1024];
        let lines = 3 * WAITING_BYTES_MAX / line.len();
        queue.write_all(&line).unwrap();
        let mut waiting = queue.shared.lock();
        while !waiting.writing {
            drop(waiting);
            std::thread::yield_now();
            waiting = queue.shared.lock();
        }
        drop(waiting);
        // The thread holds the first line, and its reader blocks.
        (0..lines).for_each(|_| queue.write_all(&line).unwrap());
        assert!(queue.shared.lock().dropped > 0);
        assert_eq!((next(&read), next(&read)), (line.len(), WAITING_BYTES_MAX));
        queue.flush_lines();
        let waiting = queue.shared.lock();
        assert!(waiting.text.is_empty() && !waiting.writing && waiting.dropped == 0);
    }

    #[test]
    fn the_tail_has_the_newest_whole_lines_within_its_limit() {
        let mut waiting = Backlog::default();
        (0..30_000).for_each(|number| waiting.add_to_tail(format!("line {number}\n").as_bytes()));
        let tail = waiting.tail.make_contiguous();
        assert!(tail.starts_with(b"line ") && tail.ends_with(b"line 29999\n"));
        assert!((TAIL_BYTES_MAX - 11..=TAIL_BYTES_MAX).contains(&tail.len()));
    }
}
