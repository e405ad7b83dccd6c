//! Long sequences of commands, and those that the README and the guide print.

mod cluster_lifecycle;
mod diagnosis;
mod guide;
mod health_checks;
mod narrow_terminal;
mod readme;
