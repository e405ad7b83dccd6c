//! How much of a long model or enumeration runs. A plain `cargo test` takes a seeded sample, and the gate takes all of it.
#![allow(
    clippy::disallowed_methods,
    reason = "only the environment can tell a test how long it may run"
)]

pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some_and(|value| value == "1")
}

/// The seeds of a model that has `all` of them in the gate. A longer run names its number in `PILOTHOUSE_SEEDS`.
pub(crate) fn seeds(all: u64) -> std::ops::Range<u64> {
    match std::env::var("PILOTHOUSE_SEEDS") {
        Ok(asked) => 0..asked.parse().unwrap(),
        Err(_) if is_exhaustive() => 0..all,
        Err(_) => 0..all.div_ceil(10),
    }
}
