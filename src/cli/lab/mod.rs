//! `demo`, `bench` and `conformance`. No cluster needs them.

pub(crate) mod bench;
pub(crate) mod conformance;
pub(crate) mod demo;
