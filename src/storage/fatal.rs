//! What a controller does when its disk fails: it logs the reason and the remedy, and exits.
//!
//! After a failed fsync it is unknown which writes are on the disk, and a retry proves nothing: the kernel may have
//! dropped the dirty pages and then report success. Tests replace the handler.

use std::fmt;
use std::sync::Arc;

const FATAL_EXIT_CODE: i32 = 1;

/// Handler of a failure after which the disk cannot be trusted. The flusher calls it for the log's first failure, and
/// syncs nothing from then on. Raft's state machine calls it for a snapshot that cannot be written or read.
#[derive(Clone)]
pub struct OnFatal(Arc<Hook>);

type Hook = dyn Fn(&dyn std::error::Error) + Send + Sync;

impl OnFatal {
    /// Logs the error and exits.
    pub fn exit() -> Self {
        Self::exit_after(|| {})
    }

    /// Logs the error, calls `last`, and exits.
    pub fn exit_after(last: impl Fn() + Send + Sync + 'static) -> Self {
        Self::call(move |error| {
            tracing::error!(error = %error, "stopping: cannot read or write the log or a snapshot");
            last();
            std::process::exit(FATAL_EXIT_CODE);
        })
    }

    /// Calls `hook` instead of exiting.
    pub fn call(hook: impl Fn(&dyn std::error::Error) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    /// Reports a failure after which the disk cannot be trusted.
    pub fn raise(&self, error: &dyn std::error::Error) {
        (self.0)(error);
    }
}

impl fmt::Debug for OnFatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnFatal")
    }
}
