//! The log's filter and queue, and limits on its lines.

pub mod library_log_throttle;
pub mod log_filter;
pub mod log_queue;
pub mod log_throttle;
