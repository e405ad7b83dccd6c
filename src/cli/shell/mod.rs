//! What all commands share.

pub(crate) mod authority_dir;
pub mod config_layers;
pub(crate) mod configured;
mod first_process;
pub(crate) mod flags;
pub(crate) mod homes;
pub(crate) mod host_daemons;
pub(crate) mod if_needed;
pub(crate) mod input;
pub(crate) mod lifetimes;
pub(crate) mod moved_home;
pub(crate) mod new_config;
pub(crate) mod operator_home;
pub(crate) mod output;
pub(crate) mod private_file;
pub(crate) mod process;
pub(crate) mod reach;
pub(crate) mod restore_notes;
pub(crate) mod set_aside;
mod user_home;
