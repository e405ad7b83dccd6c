//! Exceptions to the rules. A test fails if one is no longer needed.

/// Rule, path and reason.
pub(crate) const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "file-length",
        "src/ops/events/event.rs",
        "it is one enum, with a variant for each event",
    ),
    (
        "function-length",
        "src/ops/events/properties.rs",
        "`facts` is a table, with a row for each event",
    ),
    (
        "sleeping-test",
        "tests/timing/storms.rs",
        "it simulates many routers and an attacker, whose actions take time",
    ),
    (
        "sleeping-test",
        "tests/timing/lean_router.rs",
        "it pauses between attempts, like a real router",
    ),
    (
        "sleeping-test",
        "tests/bench/client/src/followers.rs",
        "it pauses between the changes that it measures",
    ),
    (
        "sleeping-test",
        "tests/bench/client/src/streams.rs",
        "it pauses between attempts, like a real router",
    ),
];
