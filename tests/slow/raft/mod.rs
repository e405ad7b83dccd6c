//! Raft under faults, which take election timeouts to show: real Raft, real TCP, real files.

mod call_backs;
mod disks;
mod elections;
mod interrupted_changes;
mod latency;
mod liar;
mod slowness;
mod snapshot_transfers;
mod snapshots;
mod stale_copies;
mod streams;
mod swapped_addresses;
mod terms;
mod transfers;
