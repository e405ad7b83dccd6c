//! Every decision of the core, as synchronous functions over plain values. Those of the load balancer are in
//! `balancer/rules`.
//!
//! The controllers form a Raft cluster. Each of them applies the same log entries to the same [`state`], derives the
//! [`controller_list`] from the applied membership, and offers it to its routers. A router needs the list to find a
//! controller, so it replaces the list that it holds only if the offered one passes [`acceptance`].
//!
//! Nothing here uses async, clocks, files, sockets, randomness, sled, openraft or protobuf. The callers pass in the
//! time, the received bytes and the random numbers.
//!
//! Each table below describes one folder, which uses only the folders above it, except that `list` uses `feature`.
//!
//! `identity`: who is who.
//!
//! | module | the question that it answers |
//! |---|---|
//! | [`text`] | How does a text from outside appear in a message? |
//! | [`ids`], [`endpoint`] | What identifies a controller, router or cluster, and where does a controller listen? |
//! | [`principal`] | Which identity does a certificate name? |
//! | [`host_names`] | What is an invited controller called? |
//! | [`release`] | Which releases work together? |
//! | [`labels`] | How does an operator mark a router? |
//!
//! [`negotiation`]: which protocol version a router and a controller use.
//!
//! `list`: what a router accepts.
//!
//! | module | the question that it answers |
//! |---|---|
//! | [`membership`] | Which controllers are members of the cluster, and which of them vote? |
//! | [`controller_list`] | What does a router know about the cluster, and why is that never empty? |
//! | [`services`] | Which servers does the list name for the load balancer? |
//! | [`endorsement`] | Which voters signed the list, and are they enough? |
//! | [`acceptance`] | May the offered list replace the held one? |
//!
//! `replicated`: what the cluster replicates.
//!
//! | module | the question that it answers |
//! |---|---|
//! | [`starts`] | Does a controller run on its latest data, or on an older copy of its disk? |
//! | [`feature`] | Which formats can every member read? |
//! | [`token`] | Which client without a certificate may request one? |
//! | [`invitation`] | Which new controller may decrypt the key in its invitation, and when does it become a voter? |
//! | [`certificates`] | Which certificate does a router have, and can it still return with it? |
//! | [`absence`] | For how long has a router been silent, and when is that stored? |
//! | [`access`] | Which callers may call an RPC? |
//! | [`command`] | What can a log entry change? |
//! | [`state`] | Is a log entry accepted, and what is the state after it? |
//!
//! [`registry`]: what a program that keeps a copy of the fleet gets next, and which routers count as connected.
//!
//! `change`: how the cluster changes.
//!
//! | module | the question that it answers |
//! |---|---|
//! | [`membership_change`] | Is this membership change safe, and which steps does it take? |
//! | [`placement`] | Which controller should lead, where should sessions be, and which routers depend on one controller? |
//! | [`crowding`] | When does a controller with many sessions redirect routers, and to which other controllers? |
//! | [`state_change`] | Which effects of a log entry do operators want to know? |
//! | [`state_digest`] | Do all controllers have the same state? |
//! | [`upgrade`] | Can the cluster enable newer formats, what prevents it, and which routers does it affect? |
//! | [`recovery`] | How does a cluster continue after it lost its majority for good? |
//!
//! `limits`: rules about times, rates and sizes.
//!
//! | module | the question that it answers |
//! |---|---|
//! | [`timing`] | Which election timeout does Raft use, and which network latency does it tolerate? |
//! | [`clocks`] | Which members' clocks are wrong, and which time does the leader write? |
//! | [`disk_space`] | Do all members have enough free disk space for new registrations? |
//! | [`renewal`] | When does a certificate have to be renewed? |
//! | [`rate_limit`] | How often may a caller do something? |
//! | [`retry`] | How long does a client wait before its next attempt? |
//! | [`debounce`] | Has a condition lasted long enough to report it? |
//! | [`session_pacing`] | How often do routers send heartbeats, and how fast do they reconnect? |
//! | [`transfer`], [`window`] | How far is a snapshot transfer, and how many bytes may be in flight? |

// All crates with system calls depend on this one, so the build ends before their errors.
#[cfg(not(target_os = "linux"))]
compile_error!("Pilothouse runs only on Linux; on this system, use `docker compose -f docker/compose.yaml up --build`");

mod change;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
mod identity;
mod limits;
mod list;
pub mod negotiation;
pub mod registry;
mod replicated;

pub use self::change::{crowding, membership_change, placement, recovery, state_change, state_digest, upgrade};
pub use self::identity::host_names;
pub use self::identity::{endpoint, ids, labels, principal, release, text};
pub use self::limits::{
    clocks, debounce, disk_space, rate_limit, renewal, retry, session_pacing, timing, transfer, window,
};
pub use self::list::{acceptance, controller_list, endorsement, membership, services};
pub use self::replicated::absence;
pub use self::replicated::{access, certificates, command, feature, invitation, starts, state, token};

#[cfg(test)]
pub(crate) mod tests;
