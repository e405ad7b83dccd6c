//! Single files and the disk. Nothing here knows the log.

pub(crate) mod append_file;
pub mod disk;
pub mod free_space;
pub(crate) mod presence;
pub(crate) mod side_file;
pub(crate) mod stored_vote;
