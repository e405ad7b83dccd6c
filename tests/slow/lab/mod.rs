//! `demo`, `bench` and `conformance`.

pub(crate) mod bench;
pub(crate) mod conformance;
pub(crate) mod demo;
mod first_screen;
