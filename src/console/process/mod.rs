//! What a process needs besides its command: a log, a runtime, and the handling of signals, of panics and of its
//! parent's end.

pub mod logging;
pub mod panics;
pub mod parent;
pub mod runtime;
pub mod signals;
