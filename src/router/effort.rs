//! Decides how much of a long model test runs. A plain `cargo test` takes a seeded sample of the cases. With
//! `EXHAUSTIVE=1`, which `.ci/long tier2` sets, the test takes all of them.

pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some_and(|value| value == "1")
}
