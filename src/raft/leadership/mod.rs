//! When a controller stands for election, and when a leader gives up.
//!
//! openraft uses each of its timeouts twice: to suspect a peer, and to drop that peer's answer. Short ones then turn a
//! slow link or disk into an outage. So openraft gets long ones, its timers are off, and this module keeps the time.
//! None of this bears on safety: no read rests on a lease.
//!
//! | module | content |
//! |---|---|
//! | `patience` | how long to wait, as pure functions |
//! | `election` | sends heartbeats, stands for election, and ends the lease of a silent leader |
//! | `transfer` | transfers leadership to another voter |
//! | `handover` | a leader that cannot do its work hands over or steps down |

pub(super) mod election;
pub(super) mod handover;
pub(super) mod patience;
pub(super) mod transfer;
