//! The runtime of commands other than the daemons.

use crate::output::exit::ExitStatus;
use crate::output::failure::Failure;

/// Runs an async command on this thread.
pub fn wait_for(command: impl Future<Output = Result<ExitStatus, Failure>>) -> Result<ExitStatus, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(command)
}
