//! Pure functions that decide which controller should lead. `tasks::election` and `tasks::handover` collect their
//! input, and carry out their decisions.
//!
//! openraft's election timeout is also its lease for writes, so a short timeout would turn a slow link or disk into an
//! outage. openraft therefore gets long timeouts, its timers are off, and these functions keep the time.
//!
//! Safety does not depend on them. They only start or refuse pre-votes and transfers, and no read relies on a lease.

pub(crate) mod candidacy;
pub(crate) mod limits;
pub(crate) mod reign;
