//! The commands `demo`, `bench` and `conformance`. No cluster needs them, so a build with `--no-default-features`
//! leaves this crate out. Each command has the folder of its name. The cases that `conformance` runs are in the crate
//! of that name.
//!
//! Their entry points are not async. Otherwise rustc would compile everything that they call twice: as part of `cli`,
//! and for the unit tests of this crate.

pub mod bench;
pub mod conformance;
pub mod demo;
