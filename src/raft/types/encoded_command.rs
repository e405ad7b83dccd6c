//! [`EncodedCommand`]: what openraft keeps, logs and replicates.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use pilothouse_domain::command::Command;

/// A command with its encoding, which is made once and then used for the log and for each follower. Cheap to clone.
/// [`super::codec`] makes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedCommand {
    pub(crate) command: Arc<Command>,
    /// The command, encoded as `proto/store.proto` defines it.
    pub(crate) bytes: Bytes,
}

impl Deref for EncodedCommand {
    type Target = Command;

    fn deref(&self) -> &Command {
        &self.command
    }
}

impl fmt::Display for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.command.fmt(f)
    }
}
