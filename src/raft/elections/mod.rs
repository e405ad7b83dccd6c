//! Who should lead, as pure decisions. `tasks::election` and `tasks::handover` observe, and carry them out.
//!
//! openraft uses each of its timeouts twice: to suspect a peer, and to drop that peer's answer. Short ones then turn a
//! slow link or disk into an outage. So openraft gets long ones, its timers are off, and these decisions keep the time.
//! None of them bears on safety: they only start or refuse pre-votes and transfers, and no read rests on a lease.

pub(crate) mod candidacy;
pub(crate) mod limits;
pub(crate) mod reign;
