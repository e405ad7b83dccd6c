//! Exceptions to the rules. A test fails if one is no longer needed.

/// Rule, path and reason.
pub(crate) const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "file-length",
        "src/ops/events/event.rs",
        "it is one enum, with a variant for each event",
    ),
    (
        "domain-purity",
        "src/domain/identity/release.rs",
        "`env!` gives the version while the crate is compiled",
    ),
];
