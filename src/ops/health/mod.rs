//! Whether a process is ready and alive, for probes and the service manager.

pub mod check;
pub(crate) mod findings;
pub mod liveness;
pub(crate) mod problem;
pub mod service_manager;
