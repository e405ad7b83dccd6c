//! What a process needs besides its command: a log, a runtime, and the handling of signals, of panics and of its
//! parent's end.

pub(crate) mod logging;
pub(crate) mod panics;
pub(crate) mod parent;
pub(crate) mod runtime;
pub(crate) mod signals;
