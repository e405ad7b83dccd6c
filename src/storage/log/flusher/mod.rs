//! Syncs the log for all its writers: appends, votes and truncations become durable in the order they were written.
//!
//! A caller writes to the [`Log`] first and then requests a sync here. It gets its answer after a sync that started
//! later than its request, so the sync covers its writes. Requests that wait at the same time share one sync.
//!
//! While the disk is full, syncs are retried and nothing is acknowledged. Any other failure is final, because the
//! kernel may have dropped the dirty pages: all waiting callers get the error, and the process exits ([`OnFatal`]). A
//! sync that takes longer than a minute counts as failed. Once the log's files are deleted or replaced, no request is
//! answered any more.
//!
//! After syncs, the flusher also does two chores, at most once a second. A *checkpoint* moves writes from the journal
//! to sled. A mark records how far the log is synced, so that the next start detects a lost end. `IoMode::Threads` has
//! three threads: one syncs, one does these chores, and one requests the chores and watches for a hung sync.
//! `IoMode::Inline` does no chores.
//!
//! Terms: mark in `storage/error.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Log;
use super::sync_watch::{SyncTimes, SyncWatch};
use crate::error::LogError;
use crate::error::engine_error;
use crate::fatal::OnFatal;
use crate::files::presence::WatchedFiles;
use pilothouse_ops::Latency;

/// The largest number of waiting requests. Beyond it, Raft blocks. It is large so that a leader with a hung disk can
/// hand over leadership before the queue fills.
const QUEUE_MAX: usize = 65_536;
/// Largest number of requests that share one sync.
const GROUP_MAX: usize = 4_096;
/// A sync that takes longer counts as a disk failure.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the watching thread checks whether the running sync has hung.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the queue is read while the disk is full.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long dropping the last handle waits for the thread.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often [`wait_for_thread`] checks whether the thread has ended.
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
    /// Syncs the log, and passes the result to the callback.
    Sync(SyncCallback),
    /// Shows that the thread is alive. It causes no write.
    Ping(oneshot::Sender<()>),
    /// Asks for a [`Log::checkpoint`] and a [`Log::mark`].
    Mark,
}

/// What all clones of a [`Flusher`] share. With [`IoMode::Inline`], there is no queue and no thread.
#[derive(Debug)]
struct Shared {
    syncer: Arc<Syncer>,
    queue: Option<mpsc::Sender<Request>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Ends the watching thread when it is dropped.
    _stop_watching: std::sync::mpsc::SyncSender<()>,
}

/// Runs the syncs, and answers the requests.
#[derive(Debug)]
struct Syncer {
    log: Arc<dyn Log>,
    counts: FlushCounts,
    health: Arc<Health>,
    /// Notices that the log's files were deleted or replaced.
    files: Arc<WatchedFiles>,
    withheld: Withheld,
}

/// The requests that stay unanswered because the log's files are lost. An error would stop a leader before it can hand
/// over. There are few such requests, because Raft is stopped right after the handover.
#[derive(Default)]
struct Withheld(Mutex<Vec<SyncCallback>>);

impl std::fmt::Debug for Withheld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Withheld")
    }
}

/// The state that is shared with the watching thread. It excludes the log, which that thread must not keep open.
#[derive(Debug)]
struct Health {
    on_fatal: OnFatal,
    /// Whether syncing has ended, after a failure or a call of `Flusher::stop`.
    stopped: AtomicBool,
    /// Whether the log was synced since its last [`Log::mark`], or waits for a [`Log::checkpoint`].
    needs_checkpoint_or_mark: AtomicBool,
    /// Measures how long the syncs take.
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
        let health = Arc::new(Health {
            on_fatal,
            stopped: AtomicBool::new(false),
            needs_checkpoint_or_mark: AtomicBool::new(false),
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
        let mut queue = None;
        let mut sync_thread = None;
        if io_mode == IoMode::Threads {
            let (sender, requests) = mpsc::channel(QUEUE_MAX);
            let syncer = Arc::clone(&syncer);
            let syncing = thread::Builder::new().name("flusher".into());
            sync_thread = Some(syncing.spawn(move || syncer.serve(requests))?);
            let watching = thread::Builder::new().name("disk watch".into());
            let weak_queue = sender.downgrade();
            watching.spawn(move || health.watch_syncs(&stop, timeout, &weak_queue))?;
            queue = Some(sender);
        }
        Ok(Self {
            shared: Arc::new(Shared {
                syncer,
                queue,
                thread: Mutex::new(sync_thread),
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

    /// Returns how long syncs take. It does not wait for a running sync.
    pub fn sync_times(&self) -> SyncTimes {
        self.shared.syncer.health.watch.times()
    }

    /// The durations of all fsyncs since the start.
    pub fn sync_latency(&self) -> &Latency {
        &self.shared.syncer.health.watch.latency
    }

    /// Requests a sync of everything written so far, and waits only while the queue is full. `callback` gets the result
    /// of the sync. If this function returns an error, `callback` gets that error too.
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

    /// Syncs everything written so far, and waits for the result. While the disk is full, the wait has no limit. If the
    /// sync hangs, the wait ends when the flusher gives the disk up.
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
    /// Serves requests until the queue closes. Marks are written on another thread, because each mark takes two more
    /// fsyncs, for which no vote or entry should wait.
    fn serve(&self, requests: mpsc::Receiver<Request>) {
        let (marks, mark_requests) = std::sync::mpsc::sync_channel(1);
        thread::scope(|scope| {
            let builder = thread::Builder::new().name("log mark".into());
            let spawned = builder.spawn_scoped(scope, move || {
                for () in mark_requests {
                    self.checkpoint_and_mark();
                }
            });
            match spawned {
                Ok(_) => self.serve_syncs(requests, marks),
                Err(error) => self.health.fail(&engine_error("start a thread for the log")(error)),
            }
        });
    }

    fn serve_syncs(&self, mut requests: mpsc::Receiver<Request>, marks: std::sync::mpsc::SyncSender<()>) {
        let mut group = Vec::new();
        let mut waiting = Vec::new();
        while requests.blocking_recv_many(&mut group, GROUP_MAX) > 0 {
            if group.iter().any(|request| matches!(request, Request::Mark)) {
                // If the channel is full, a mark is already requested, which is enough.
                let _ = marks.try_send(());
            }
            collect_syncs_and_answer_pings(&mut group, &mut waiting);
            if waiting.is_empty() {
                continue;
            }
            let mut result = self.sync();
            if let Err(full @ LogError::DiskFull { .. }) = &result {
                tracing::error!(%full, "the disk is full: writes wait for free space, reads continue");
                while is_disk_full(&result) && !requests.is_closed() {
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

    /// Sleeps until the next attempt on a full disk. Meanwhile it responds to pings, and adds new sync requests to
    /// `waiting`.
    fn wait_for_retry(&self, requests: &mut mpsc::Receiver<Request>, waiting: &mut Vec<SyncCallback>) {
        let retry_at = Instant::now() + DISK_FULL_RETRY_INTERVAL;
        let mut group = Vec::new();
        while Instant::now() < retry_at && !requests.is_closed() && !self.health.has_stopped() {
            while waiting.len() < QUEUE_MAX
                && let Ok(request) = requests.try_recv()
            {
                group.push(request);
                collect_syncs_and_answer_pings(&mut group, waiting);
            }
            thread::sleep(QUEUE_POLL_INTERVAL);
        }
    }

    fn sync(&self) -> Result<(), LogError> {
        if self.health.has_stopped() {
            return Err(LogError::Stopped);
        }
        self.counts.syncs.fetch_add(1, Ordering::Relaxed);
        let result = self.health.watch.time(|| self.log.sync(), is_disk_full);
        self.health.needs_checkpoint_or_mark.store(true, Ordering::Release);
        result
    }

    /// Runs a checkpoint and writes the mark, if `needs_checkpoint_or_mark` asks for that.
    fn checkpoint_and_mark(&self) {
        // Marks are written by their paths, which may now belong to another log.
        if self.files.lost().is_some() {
            return;
        }
        if !self.health.has_stopped() && self.health.needs_checkpoint_or_mark.swap(false, Ordering::AcqRel) {
            // `checkpoint` returns whether writes still wait for it. The watching thread then requests another round.
            if self.log.checkpoint() {
                self.health.needs_checkpoint_or_mark.store(true, Ordering::Release);
            }
            self.log.mark();
        }
    }

    /// Passes the result of a sync to the callbacks, and reports a failure to `OnFatal`. If the log's files are lost,
    /// it keeps the callbacks unanswered instead.
    fn answer(&self, waiting: Vec<SyncCallback>, result: &Result<(), LogError>) {
        if self.files.lost().is_some() {
            self.withheld.0.lock().extend(waiting);
            return;
        }
        self.counts.requests.fetch_add(waiting.len() as u64, Ordering::Relaxed);
        // A full disk is not fatal: either the flusher is being dropped, or the writers can retry.
        if let Err(error) = result
            && !is_disk_full(result)
        {
            self.health.fail(error);
        }
        for callback in waiting {
            callback(result.clone());
        }
    }
}

fn is_disk_full(result: &Result<(), LogError>) -> bool {
    matches!(result, Err(LogError::DiskFull { .. }))
}

/// Moves sync requests to `waiting` and responds to pings. It drops requests for a mark, which the watching thread
/// repeats until the mark is written.
fn collect_syncs_and_answer_pings(group: &mut Vec<Request>, waiting: &mut Vec<SyncCallback>) {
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

    /// Runs on the watching thread, until the flusher is dropped. It requests marks, and reports a sync that exceeds
    /// `timeout`. The thread that syncs cannot do that, because it is blocked in the sync.
    fn watch_syncs(
        &self,
        stop: &std::sync::mpsc::Receiver<()>,
        timeout: Duration,
        weak_queue: &mpsc::WeakSender<Request>,
    ) {
        let interval = WATCH_INTERVAL.min(timeout);
        let mut hung_for = Duration::ZERO;
        let mut checked_at = Instant::now();
        while stop.recv_timeout(interval) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            if let Some(queue) = weak_queue.upgrade()
                && self.needs_checkpoint_or_mark.load(Ordering::Acquire)
            {
                // If the queue is full, the next round requests it again.
                drop(queue.try_send(Request::Mark));
            }
            let elapsed = checked_at.elapsed();
            checked_at = Instant::now();
            // A sync that has run for at least `elapsed` was already running at the previous check.
            let is_same_sync = self.watch.times().in_progress.is_some_and(|running| running >= elapsed);
            if is_same_sync {
                // Time during which the process was paused or the machine slept does not count.
                hung_for += elapsed.min(2 * interval);
            } else {
                hung_for = Duration::ZERO;
            }
            if hung_for > timeout {
                let timed_out = std::io::Error::new(std::io::ErrorKind::TimedOut, "the disk did not answer in time");
                self.fail(&engine_error("sync the log")(timed_out));
            }
        }
    }
}

impl Drop for Shared {
    /// Processes all queued requests before the thread ends and releases the log.
    fn drop(&mut self) {
        // Dropping the sender closes the queue, which ends the thread's loop.
        self.queue = None;
        let thread = self.thread.lock().take();
        // A callback may drop the last handle on the syncing thread, which cannot wait for itself.
        if let Some(thread) = thread
            && thread.thread().id() != thread::current().id()
        {
            wait_for_thread(&thread, STOP_TIMEOUT);
        }
    }
}

/// Waits for the end of a thread, and returns whether it has ended. A thread that hangs in a disk operation is
/// abandoned. The engine's lock still keeps other processes out.
pub(crate) fn wait_for_thread(thread: &JoinHandle<()>, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while !thread.is_finished() && Instant::now() < deadline {
        thread::sleep(THREAD_POLL_INTERVAL);
    }
    thread.is_finished()
}

#[cfg(test)]
mod tests;
