//! What all commands share, those of `cli`, `daemon` and `lab`. It runs no command but `dashboard`, which the demo
//! also serves.
//!
//! Each row uses only those above it.
//!
//! | module | content |
//! |---|---|
//! | [`host`], [`peer_address`] | the directories and daemons of this host; the name and the ports of a controller |
//! | [`input`], [`flags`] | parses what an operator types; the flags of many commands |
//! | [`config_layers`] | merges the defaults, the file, the environment and the flags |
//! | [`output`] | tables, JSON, failures, questions and the exit status |
//! | [`files`], [`process`] | files with settings or secrets; the log, signals and panics |
//! | [`lifetimes`], [`if_needed`] | how long certificates last; the flag that lets a command be repeated |
//! | [`settings`] | the settings of a daemon and of the operator |
//! | [`reach`], [`membership_change`] | connects to the cluster; follows a change of its members |
//! | [`authority_dir`] | the directory of the CA |
//! | [`restoring`] | what both halves of a restore share |
//! | [`dashboard`] | serves a controller's dashboard on this host |

pub mod authority_dir;
pub mod config_layers;
pub mod dashboard;
pub mod files;
pub mod flags;
pub mod host;
pub mod if_needed;
pub mod input;
pub mod lifetimes;
pub mod membership_change;
pub mod output;
pub mod peer_address;
pub mod process;
pub mod reach;
pub mod restoring;
pub mod settings;
