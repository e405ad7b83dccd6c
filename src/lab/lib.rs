//! The commands `demo`, `bench` and `conformance`. No cluster needs them, so a build with `--no-default-features`
//! leaves this crate out.
//!
//! Their entry points are not async. Otherwise rustc would compile all that they call in `cli`, and again in the unit
//! tests of this crate.

pub mod bench;
pub mod conformance;
pub mod demo;
