//! What all commands share.

pub(crate) mod authority_dir;
pub mod config_layers;
pub(crate) mod dashboard;
pub(crate) mod files;
pub(crate) mod flags;
pub(crate) mod host;
pub(crate) mod if_needed;
pub(crate) mod input;
pub(crate) mod lifetimes;
pub(crate) mod membership_change;
pub(crate) mod output;
pub(crate) mod peer_address;
pub(crate) mod process;
pub(crate) mod reach;
pub(crate) mod restoring;
pub(crate) mod settings;
