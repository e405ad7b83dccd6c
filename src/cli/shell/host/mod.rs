//! Where things are on this host: the homes of the daemons and of the operator, and the daemons that are installed.

mod first_process;
pub(crate) mod homes;
pub(crate) mod host_daemons;
mod user_home;
