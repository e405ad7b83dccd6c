//! Who should lead, as pure decisions. `tasks::election` and `tasks::handover` observe, and carry them out.
//!
//! openraft's election timeout is also its lease for writes, so a short one turns a slow link or disk into an outage.
//! openraft therefore gets long timeouts, its timers are off, and these decisions keep the time.
//! None of them bears on safety: they only start or refuse pre-votes and transfers, and no read rests on a lease.

pub(crate) mod candidacy;
pub(crate) mod limits;
pub(crate) mod reign;
