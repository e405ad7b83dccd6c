//! What the commands share that restore a snapshot: `cluster restore` on the operator's machine, and the start of the
//! restoring controller.

pub mod answers;
pub mod losses;
pub mod notes;
pub mod snapshots;
