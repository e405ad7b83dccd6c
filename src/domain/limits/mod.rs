//! Rules about times, rates and sizes.

pub mod clocks;
pub mod debounce;
pub mod disk_space;
pub mod rate_limit;
pub mod renewal;
pub mod retry;
pub mod session_pacing;
pub mod timing;
pub mod transfer;
pub mod window;
