//! Loads the settings of a daemon or of the operator, from the layers of `config_layers`.

pub(crate) mod configured;
pub(crate) mod moved_home;
pub(crate) mod operator_home;
