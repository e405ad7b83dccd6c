//! Loads the settings of a daemon or of the operator, from the layers of `config_layers`.

pub mod configured;
mod defaults;
pub mod moved_home;
pub mod operator_home;
