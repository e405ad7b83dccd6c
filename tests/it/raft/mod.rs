//! Raft as this project configures it, without routers and operators: real Raft, real TCP, real files. It covers what
//! openraft leaves to its user and what it does silently.

mod disks;
mod elections;
mod founding;
mod identity;
mod latency;
mod liar;
mod membership;
mod nodes;
mod slowness;
mod snapshot_transfers;
mod snapshots;
mod stale_copies;
mod streams;
mod swapped_addresses;
mod terms;
