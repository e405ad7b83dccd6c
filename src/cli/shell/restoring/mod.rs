//! What the commands share that restore a snapshot: `cluster restore` on the operator's machine, and the start of the
//! restoring controller.

pub(crate) mod answers;
pub(crate) mod losses;
pub(crate) mod notes;
pub(crate) mod snapshots;
