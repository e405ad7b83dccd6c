//! Starts a node, and runs the tasks beside Raft.
//!
//! openraft uses each of its timeouts twice: to suspect a peer, and to drop that peer's answer. Short ones then turn a
//! slow link or disk into an outage. So openraft gets long ones, its timers are off, and `election` and `handover` keep
//! the time. None of this bears on safety: no read rests on a lease.

pub(crate) mod bootstrap;
pub(crate) mod election;
pub(crate) mod handover;
pub(crate) mod identify_members;
pub(crate) mod leader_loop;
pub(crate) mod lifecycle;
pub(crate) mod log_retention;
