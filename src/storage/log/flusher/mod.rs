//! Syncs the log for all its writers: appends, votes and truncations become durable in the order they were written.
//!
//! A caller writes to the [`Log`] first and then requests a sync here. It gets its answer after a sync that started
//! later than its request, so the sync covers its writes. Requests that wait at the same time share one sync.
//!
//! While the disk is full, syncs are retried and nothing is acknowledged. Any other failure is final, because the
//! kernel may have dropped the dirty pages: all waiting callers get the error, and the process exits ([`OnFatal`]). A
//! sync that takes longer than a minute counts as failed. Once the log's files are deleted or replaced, no request is
//! answered any more.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Log;
use super::sync_watch::{SyncTimes, SyncWatch};
use crate::error::LogError;
use crate::error::engine;
use crate::fatal::OnFatal;
use crate::files::presence::WatchedFiles;
use pilothouse_ops::Latency;

/// Largest number of waiting requests; beyond that, Raft blocks. Large, so that a leader with a hung disk can still
/// hand over leadership first.
const QUEUE_MAX: usize = 65_536;
/// Largest number of requests that share one sync.
const GROUP_MAX: usize = 4_096;
/// A sync that takes longer counts as a disk failure.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the running sync is checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the queue is read while the disk is full.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long dropping the last handle waits for the thread.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a thread is checked for its end.
const THREAD_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Where blocking disk operations run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IoMode {
    /// On separate threads, so that Raft waits for the disk only when it must.
    #[default]
    Threads,
    /// On the calling thread, so that simulations are deterministic.
    Inline,
}

pub type SyncCallback = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Counts syncs and the requests that they answered.
#[derive(Debug, Default)]
pub struct FlushCounts {
    syncs: AtomicU64,
    requests: AtomicU64,
}

impl FlushCounts {
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

/// Handle to the thread that syncs a log. The thread ends with the last clone.
#[derive(Debug, Clone)]
pub struct Flusher {
    shared: Arc<Shared>,
}

enum Request {
    Sync(SyncCallback),
    Ping(oneshot::Sender<()>),
    Mark,
}

#[derive(Debug)]
struct Shared {
    syncer: Arc<Syncer>,
    queue: Option<mpsc::Sender<Request>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Ends the watching thread when it is dropped.
    _stop_watching: std::sync::mpsc::SyncSender<()>,
}

#[derive(Debug)]
struct Syncer {
    log: Arc<dyn Log>,
    counts: FlushCounts,
    health: Arc<Health>,
    files: Arc<WatchedFiles>,
    withheld: Withheld,
}

/// The requests since the loss of the files. An error would stop a leader before it can hand over. They are few, because
/// Raft is stopped right after that.
#[derive(Default)]
struct Withheld(Mutex<Vec<SyncCallback>>);

impl std::fmt::Debug for Withheld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Withheld")
    }
}

/// State that the watching thread shares. Does not include the log, which that thread must not keep open.
#[derive(Debug)]
struct Health {
    on_fatal: OnFatal,
    stopped: AtomicBool,
    /// Whether the log was synced since its last [`Log::mark`], or waits for a [`Log::checkpoint`].
    unmarked: AtomicBool,
    watch: SyncWatch,
}

impl Flusher {
    pub fn start(log: Arc<dyn Log>, io_mode: IoMode, on_fatal: OnFatal) -> std::io::Result<Self> {
        Self::start_with(log, Arc::default(), io_mode, on_fatal, SYNC_TIMEOUT)
    }

    pub(crate) fn start_with(
        log: Arc<dyn Log>,
        files: Arc<WatchedFiles>,
        io_mode: IoMode,
        on_fatal: OnFatal,
        timeout: Duration,
    ) -> std::io::Result<Self> {
        let (stopped, unmarked) = (AtomicBool::new(false), AtomicBool::new(false));
        let health = Arc::new(Health {
            on_fatal,
            stopped,
            unmarked,
            watch: SyncWatch::default(),
        });
        let syncer = Arc::new(Syncer {
            log,
            counts: FlushCounts::default(),
            health: Arc::clone(&health),
            files,
            withheld: Withheld::default(),
        });
        let (stop_watching, stop) = std::sync::mpsc::sync_channel(0);
        let (queue, thread) = match io_mode {
            IoMode::Inline => (None, None),
            IoMode::Threads => {
                let (queue, requests) = mpsc::channel(QUEUE_MAX);
                let syncer = Arc::clone(&syncer);
                let syncing = thread::Builder::new().name("flusher".into());
                let syncing = syncing.spawn(move || syncer.serve(requests))?;
                let watching = thread::Builder::new().name("disk watch".into());
                let weak_queue = queue.downgrade();
                watching.spawn(move || health.watch_syncs(&stop, timeout, &weak_queue))?;
                (Some(queue), Some(syncing))
            }
        };
        let thread = Mutex::new(thread);
        Ok(Self {
            shared: Arc::new(Shared {
                syncer,
                queue,
                thread,
                _stop_watching: stop_watching,
            }),
        })
    }

    pub fn log(&self) -> &Arc<dyn Log> {
        &self.shared.syncer.log
    }

    pub fn counts(&self) -> &FlushCounts {
        &self.shared.syncer.counts
    }

    /// How long syncs take. Never waits for one.
    pub fn sync_times(&self) -> SyncTimes {
        self.shared.syncer.health.watch.times()
    }

    /// The durations of all fsyncs since the start.
    pub fn sync_latency(&self) -> &Latency {
        &self.shared.syncer.health.watch.latency
    }

    /// Requests a sync of everything written so far. `callback` gets the result, and also the error that this returns.
    /// Waits only while the queue is full.
    pub async fn request_sync(&self, callback: SyncCallback) -> Result<(), LogError> {
        let Some(queue) = &self.shared.queue else {
            let result = self.shared.syncer.sync();
            self.shared.syncer.answer(vec![callback], &result);
            return Ok(());
        };
        match queue.send(Request::Sync(callback)).await {
            Ok(()) => Ok(()),
            Err(mpsc::error::SendError(request)) => {
                if let Request::Sync(callback) = request {
                    callback(Err(LogError::Stopped));
                }
                Err(LogError::Stopped)
            }
        }
    }

    /// Syncs everything written so far and waits for the result: without limit while the disk is full, and until the
    /// process exits if it hangs.
    pub async fn sync(&self) -> Result<(), LogError> {
        let (done, mut result) = oneshot::channel();
        // The receiver may be gone.
        self.request_sync(Box::new(move |result| drop(done.send(result))))
            .await?;
        loop {
            match tokio::time::timeout(WATCH_INTERVAL, &mut result).await {
                Ok(result) => return result.unwrap_or(Err(LogError::Stopped)),
                Err(_) if self.shared.syncer.health.has_stopped() => return Err(LogError::Stopped),
                Err(_) => {}
            }
        }
    }

    /// Waits until the thread has processed all earlier requests. Returns `false` if it has stopped. Causes no write.
    pub async fn responds(&self) -> bool {
        let Some(queue) = &self.shared.queue else { return true };
        let (reply, response) = oneshot::channel();
        queue.send(Request::Ping(reply)).await.is_ok() && response.await.is_ok()
    }

    /// Stops syncing. Later failures are not reported.
    pub fn stop(&self) {
        self.shared.syncer.health.stopped.store(true, Ordering::Release);
    }

    /// Reports a failed write to [`OnFatal`], stops syncing, and returns the error.
    pub fn fail(&self, error: LogError) -> LogError {
        self.shared.syncer.health.fail(&error);
        error
    }
}

impl Syncer {
    /// Marks are written on another thread: each takes two more fsyncs, for which no vote or entry should wait.
    fn serve(&self, requests: mpsc::Receiver<Request>) {
        let (marks, wanted) = std::sync::mpsc::sync_channel(1);
        thread::scope(|scope| {
            let marking = thread::Builder::new().name("log mark".into());
            match marking.spawn_scoped(scope, move || wanted.into_iter().for_each(|()| self.mark())) {
                Ok(_) => self.serve_syncs(requests, marks),
                Err(error) => self.health.fail(&engine("start a thread for the log")(error)),
            }
        });
    }

    fn serve_syncs(&self, mut requests: mpsc::Receiver<Request>, marks: std::sync::mpsc::SyncSender<()>) {
        let (mut group, mut waiting) = (Vec::new(), Vec::new());
        while requests.blocking_recv_many(&mut group, GROUP_MAX) > 0 {
            if group.iter().any(|request| matches!(request, Request::Mark)) {
                // If one is waiting already, it covers this one.
                let _ = marks.try_send(());
            }
            accept(&mut group, &mut waiting);
            if waiting.is_empty() {
                continue;
            }
            let mut result = self.sync();
            if let Err(full @ LogError::DiskFull { .. }) = &result {
                tracing::error!(%full, "the disk is full: writes wait for free space, reads continue");
                while matches!(result, Err(LogError::DiskFull { .. })) && !requests.is_closed() {
                    self.wait_for_retry(&mut requests, &mut waiting);
                    result = self.sync();
                }
                if result.is_ok() {
                    tracing::info!("the disk has free space: writes continue");
                }
            }
            self.answer(std::mem::take(&mut waiting), &result);
        }
    }

    /// Waits until the next attempt on a full disk. Responds to pings meanwhile.
    fn wait_for_retry(&self, requests: &mut mpsc::Receiver<Request>, waiting: &mut Vec<SyncCallback>) {
        let retry_at = Instant::now() + DISK_FULL_RETRY_INTERVAL;
        let mut group = Vec::new();
        while Instant::now() < retry_at && !requests.is_closed() && !self.health.has_stopped() {
            while waiting.len() < QUEUE_MAX
                && let Ok(request) = requests.try_recv()
            {
                group.push(request);
                accept(&mut group, waiting);
            }
            thread::sleep(QUEUE_POLL_INTERVAL);
        }
    }

    fn sync(&self) -> Result<(), LogError> {
        if self.health.has_stopped() {
            return Err(LogError::Stopped);
        }
        self.counts.syncs.fetch_add(1, Ordering::Relaxed);
        let result = self.health.watch.time(|| self.log.sync(), is_full);
        self.health.unmarked.store(true, Ordering::Release);
        result
    }

    fn mark(&self) {
        // Marks are written by their paths, which may now belong to another log.
        if self.files.lost().is_some() {
            return;
        }
        if !self.health.has_stopped() && self.health.unmarked.swap(false, Ordering::AcqRel) {
            if self.log.checkpoint() {
                self.health.unmarked.store(true, Ordering::Release);
            }
            self.log.mark();
        }
    }

    fn answer(&self, waiting: Vec<SyncCallback>, result: &Result<(), LogError>) {
        if self.files.lost().is_some() {
            self.withheld.0.lock().extend(waiting);
            return;
        }
        self.counts.requests.fetch_add(waiting.len() as u64, Ordering::Relaxed);
        // A full disk is not fatal: either the flusher is being dropped, or the writers can retry.
        if let Some(error) = result
            .as_ref()
            .err()
            .filter(|error| !matches!(error, LogError::DiskFull { .. }))
        {
            self.health.fail(error);
        }
        for callback in waiting {
            callback(result.clone());
        }
    }
}

fn is_full(result: &Result<(), LogError>) -> bool {
    matches!(result, Err(LogError::DiskFull { .. }))
}

/// Moves sync requests to `waiting` and responds to pings.
fn accept(group: &mut Vec<Request>, waiting: &mut Vec<SyncCallback>) {
    for request in group.drain(..) {
        match request {
            Request::Sync(callback) => waiting.push(callback),
            // The receiver may be gone.
            Request::Ping(reply) => drop(reply.send(())),
            Request::Mark => {}
        }
    }
}

impl Health {
    fn has_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Reports the first failure; later ones are consequences of it.
    fn fail(&self, error: &LogError) {
        if !self.stopped.swap(true, Ordering::AcqRel) {
            self.on_fatal.raise(error);
        }
    }

    /// Reports a sync that exceeds its timeout, which the thread that syncs cannot do, and requests marks. Ends with
    /// the flusher.
    fn watch_syncs(
        &self,
        stop: &std::sync::mpsc::Receiver<()>,
        timeout: Duration,
        weak_queue: &mpsc::WeakSender<Request>,
    ) {
        let (interval, mut hung, mut checked) = (WATCH_INTERVAL.min(timeout), Duration::ZERO, Instant::now());
        while stop.recv_timeout(interval) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            if let Some(queue) = weak_queue.upgrade().filter(|_| self.unmarked.load(Ordering::Acquire)) {
                // If the queue is full, the next round requests it again.
                drop(queue.try_send(Request::Mark));
            }
            // Time during which the process was paused or the machine slept does not count.
            let (elapsed, counted) = (checked.elapsed(), checked.elapsed().min(2 * interval));
            checked = Instant::now();
            let same_sync = self.watch.times().in_progress.is_some_and(|running| running >= elapsed);
            hung = if same_sync { hung + counted } else { Duration::ZERO };
            if hung > timeout {
                let timed_out = std::io::Error::new(std::io::ErrorKind::TimedOut, "the disk did not answer in time");
                self.fail(&engine("sync the log")(timed_out));
            }
        }
    }
}

impl Drop for Shared {
    /// Processes all queued requests before the thread ends and releases the log.
    fn drop(&mut self) {
        self.queue = None;
        let thread = self.thread.lock().take();
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            wait_for_thread(&thread, STOP_TIMEOUT);
        }
    }
}

/// Waits for the end of a thread. One that hangs in a disk operation is abandoned; the engine's lock still keeps other
/// processes out.
pub(crate) fn wait_for_thread(thread: &JoinHandle<()>, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while !thread.is_finished() && Instant::now() < deadline {
        thread::sleep(THREAD_POLL_INTERVAL);
    }
    thread.is_finished()
}

#[cfg(test)]
mod tests;
