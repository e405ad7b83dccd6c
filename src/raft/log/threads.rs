//! A runtime for work that must not wait behind thousands of router sessions.

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// Worker threads of Raft. An entry passes its tasks one after the other, so a second worker would only be woken for each
/// step: that cost a seventh of the writes. Whatever may wait for the disk has to use [`off_worker`] or a blocking thread.
pub(crate) const RAFT_WORKERS: usize = 1;
/// Further work waits for one of these threads. Without a limit, a quick series of short steps starts a thread for each.
const BLOCKING_THREADS_MAX: usize = 24;

/// Runs a step that takes long or waits for the disk, while another thread continues the other tasks of this worker.
pub fn off_worker<T>(step: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(step),
        _ => step(),
    }
}

/// Ends its tasks when it is dropped, unless it only borrows a runtime.
#[derive(Debug)]
pub struct Threads {
    pub handle: Handle,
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

    #[must_use]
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
