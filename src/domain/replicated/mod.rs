//! What the cluster replicates, and who may call what according to it.

pub mod absence;
pub mod access;
pub mod certificates;
pub mod command;
pub mod feature;
pub mod invitation;
pub mod starts;
pub mod state;
pub mod token;
