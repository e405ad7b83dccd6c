//! Raft: log store, state machine, peer protocol, and membership changes. The only module that knows openraft.
//!
//! No type of openraft reaches disk or wire: [`types`] sets its type parameters, and conversions write our own messages
//! (`proto/store.proto`, `proto/peer.proto`). This module does not know routers.
//!
//! | module | content |
//! |---|---|
//! | [`node`] | the interface for the rest of the daemon |
//! | `node_inner` | the state that all clones of the node share |
//! | `threads` | a runtime apart from that of the router sessions |
//! | `lifecycle` | starts and stops Raft with the tasks beside it |
//! | [`propose`] | proposals and linearizable reads |
//! | `execute_plan` | executes the steps of a membership plan |
//! | `bootstrap` | starts a node; how a blank controller forms or joins a cluster |
//! | `leader_loop` | what a leader does periodically |
//! | `leadership` | heartbeats, elections, transfers, and when a leader gives up |
//! | [`settings`] | settings of a node, and the dependencies that tests replace |
//! | [`status`], [`errors`] | the current Raft status, and the errors of this module |
//! | [`identity`] | checks sender and target of every peer message |
//! | `peer_checks`, [`peer_tracker`] | detect members that run on an older copy of their data directory |
//! | [`peer_record`] | how a controller identifies itself to its peers |
//! | [`log_store`] | the Raft log on [`pilothouse_storage`] |
//! | `recent_entries` | the end of the log in memory |
//! | `log_retention`, `log_sizes` | how much of the log is kept, and how large it is |
//! | [`state_machine`] | the applied state, from which the controller list is derived |
//! | [`snapshot`] | the applied state as a snapshot file |
//! | [`codec`] | encoding of entries, votes and snapshots |
//! | `encoded_command` | a command with its encoding |
//! | [`state_digest`] | hashes of the applied state, to detect diverged replicas |
//! | `pace` | snapshots and hashes pause while entries are applied |
//! | `level_trial` | checks whether the members are ready for a new feature level |
//! | [`recovery`] | state of a stopped controller, and a data directory for a single survivor |
//! | [`timekeeping`] | the time in the log, and the members' clocks |
//! | [`links`], [`snapshot_transfers`] | measured round trips, and snapshots being sent |
//! | `measurements` | latencies and sizes of the log, for metrics |
//! | `disk_space` | free disk space of the members |
//! | [`network`] | the peer protocol |

mod bootstrap;
pub mod codec;
mod disk_space;
mod encoded_command;
pub mod errors;
mod execute_plan;
pub mod identity;
mod leader_loop;
mod leadership;
mod level_trial;
mod lifecycle;
pub mod links;
mod log_retention;
mod log_sizes;
pub mod log_store;
#[cfg(test)]
mod lost_writes;
mod measurements;
pub mod network;
pub mod node;
mod node_inner;
mod pace;
mod peer_checks;
pub mod peer_record;
pub mod peer_tracker;
pub mod propose;
mod recent_entries;
pub mod recovery;
pub mod settings;
pub mod snapshot;
pub mod snapshot_transfers;
pub mod state_digest;
pub mod state_machine;
pub mod status;
#[cfg(test)]
mod storage_suite;
mod threads;
pub mod timekeeping;
pub mod types;

pub use codec::notes::{decode_notes, encode_notes};
pub use errors::{ChangeError, Fatal, PeerError, ProposeError, StartError};
pub use identity::Identity;
pub use level_trial::STATE_HASH_TIMEOUT;
pub use lifecycle::RAFT_STOP_MS_MAX;
pub use log_retention::PINNED_BYTES_MAX;
pub use network::dial::{Dial, DialFuture, Io};
pub use node::Node;
pub use peer_record::PeerRecord;
pub use peer_tracker::RejectedMember;
pub use settings::{Bootstrap, InitialMember, NodeSettings, Seams};
pub use snapshot::Trial;
pub use status::{Progress, RaftRole, Status};
pub use threads::{Threads, off_worker};
