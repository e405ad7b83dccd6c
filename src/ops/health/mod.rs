//! Whether a process is ready and alive, for probes and the service manager.

pub mod check;
pub mod liveness;
pub mod service_manager;
