//! The applied state, its snapshots and its hashes.

pub mod digest;
pub mod machine;
pub mod snapshot;
#[cfg(test)]
pub(crate) mod storage_suite;
