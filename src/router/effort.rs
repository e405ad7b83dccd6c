//! Decides how much of a long model test runs. A plain `cargo test` takes a seeded sample, and the gate takes all of
//! it.

pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some_and(|value| value == "1")
}
