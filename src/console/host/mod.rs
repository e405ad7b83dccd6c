//! Where things are on this host: the homes of the daemons and of the operator, and the daemons that are installed.

mod first_process;
pub mod homes;
pub mod host_daemons;
mod user_home;
