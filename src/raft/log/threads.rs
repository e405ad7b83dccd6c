//! A runtime for work that must not wait behind thousands of router sessions.

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// The number of Raft's worker threads. An entry passes its tasks one after the other, so a second worker would only be
/// woken for each step, which costs a seventh of the writes. Code that may wait for the disk must use [`off_worker`] or
/// a blocking thread.
pub(crate) const RAFT_WORKERS: usize = 1;
/// The most blocking threads. Further work waits for one of them. Without a limit, a quick series of short steps would
/// start a thread for each step.
const BLOCKING_THREADS_MAX: usize = 24;

/// Runs a step that takes long or waits for the disk, while another thread continues the other tasks of this worker.
pub fn off_worker<T>(step: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(step),
        _ => step(),
    }
}

/// A tokio runtime. Dropping this value ends the runtime's tasks, unless the runtime is only borrowed.
#[derive(Debug)]
pub struct Threads {
    pub handle: Handle,
    /// `None` if the runtime is borrowed.
    own: Option<Runtime>,
}

impl Threads {
    /// Fails if the process has no descriptors left.
    pub fn start(name: &str, workers: usize) -> std::io::Result<Self> {
        let own = Builder::new_multi_thread()
            .worker_threads(workers)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name(name)
            .enable_all()
            .build()?;
        Ok(Self {
            handle: own.handle().clone(),
            own: Some(own),
        })
    }

    pub const fn borrowed(handle: Handle) -> Self {
        Self { handle, own: None }
    }
}

impl Drop for Threads {
    /// Does not wait, because this may run on an async thread, which must not block.
    fn drop(&mut self) {
        if let Some(own) = self.own.take() {
            own.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::*;

    #[test]
    fn other_tasks_continue_while_a_step_blocks() {
        let threads = Threads::start("test", RAFT_WORKERS).unwrap();
        let ((unblock, unblocked), (report, reported)) = (sync_channel(1), sync_channel(1));
        threads.handle.spawn(async move {
            tokio::spawn(async move { unblock.send(()) });
            report.send(off_worker(|| unblocked.recv_timeout(Duration::from_secs(10))))
        });
        assert_eq!(reported.recv(), Ok(Ok(())));
    }
}
