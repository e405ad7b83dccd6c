//! Raft's log store, state machine, peer protocol and membership changes. This is the only crate that knows openraft.
//!
//! No type of openraft reaches the disk or the wire. [`types`] sets openraft's type parameters, and conversions write
//! our own messages (`proto/store.proto`, `proto/peer.proto`). This crate stores the records of routers, but does not
//! talk to routers.
//!
//! [`Node`] is the interface for the rest of the daemon. Each folder in this table uses only the folders above it.
//!
//! | folder | content |
//! |---|---|
//! | [`types`], [`codec`] | entries, votes and snapshots, and their encoding |
//! | `peers` | the other members: their identities, older copies of their data directories, links, clocks and disks |
//! | `elections` | when to start or grant a pre-vote and when to hand over, as pure decisions; their limits |
//! | [`settings`], [`errors`] | settings of a node, the dependencies that tests replace, and what can fail |
//! | `log` | the Raft log on [`pilothouse_storage`], and the bounds of terms and indexes |
//! | `state` | the applied state, from which the controller list is derived; its snapshots and hashes |
//! | [`network`] | the sending side of the peer protocol |
//! | [`node`] | what a node knows and does: proposals, reads, membership changes, transfers of leadership |
//! | `tasks` | start and stop; founding; elections, the duties of a leader, and log retention |
//! | `peer_port` | the receiving side of the peer protocol |
//! | [`recovery`] | state of a stopped controller, and a data directory for a single survivor |

pub mod codec;
mod elections;
pub mod errors;
pub mod log;
pub mod network;
pub mod node;
mod peer_port;
pub mod peers;
pub mod recovery;
pub mod settings;
pub mod state;
mod tasks;
pub mod types;

pub use self::log::threads::{Threads, off_worker};
pub use self::network::peer_record::PeerRecord;
pub use self::node::level_trial::STATE_HASH_TIMEOUT;
pub use self::node::peer_checks::Twin;
pub use self::node::status::{MemberProgress, RaftRole, Status};
pub use self::peer_port::server::PEER_CONNECTIONS_MAX;
pub use self::peer_port::service::Accepted;
pub use self::peers::dial::{Dial, DialFuture, Io};
pub use self::peers::identity::Identity;
pub use self::peers::tracker::RejectedMember;
pub use self::state::snapshot::LevelRoundTrip;
pub use self::tasks::lifecycle::RAFT_STOP_MS_MAX;
pub use self::tasks::log_retention::PINNED_BYTES_MAX;
pub use codec::notes::{decode_notes, encode_notes};
pub use errors::{ChangeError, Fatal, PeerError, ProposeError, StartError};
pub use node::Node;
pub use settings::{Bootstrap, InitialMember, NodeSettings, Seams};
