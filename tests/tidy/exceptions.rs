//! Exceptions to the rules. A test fails if one is no longer needed.

/// Rule, path and reason.
pub(crate) const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "domain-purity",
        "src/domain/identity/release.rs",
        "`env!` gives the version while the crate is compiled",
    ),
    (
        "domain-purity",
        "src/domain/fixtures/effort.rs",
        "only tests use it, to learn how long they may run",
    ),
];
