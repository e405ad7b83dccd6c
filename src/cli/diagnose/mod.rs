//! `status`, `check`, `debug` and `dashboard`: find out what is wrong.

pub(crate) mod arguments;
pub(crate) mod check;
pub(crate) mod debug;
mod lone_router;
pub(crate) mod status;
