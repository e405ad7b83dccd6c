//! A runtime for work that must not wait behind thousands of router sessions.

use tokio::runtime::{Builder, Handle, Runtime};

/// Worker threads: one may be busy with a long step.
const THREADS: usize = 2;

/// Ends its tasks when it is dropped, unless it only borrows a runtime.
#[derive(Debug)]
pub struct Threads {
    pub handle: Handle,
    own: Option<Runtime>,
}

impl Threads {
    /// Fails if the process has no descriptors left.
    pub fn start(name: &str) -> std::io::Result<Self> {
        let own = Builder::new_multi_thread()
            .worker_threads(THREADS)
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
