//! Tests of the domain: transcripts that are readable without Rust, properties, and regression tests for known defects.

mod enumeration;
mod interleavings;
mod limits;
mod messages;
mod offers;
mod plans;
mod properties;
mod registrations;
mod transcript;
mod traps;
mod upgrades;
mod values;
mod words;
mod worst_cases;

use proptest::test_runner::{Config as ProptestConfig, FileFailurePersistence};

/// Settings of a property with this number of random cases. Seeds of past failures are kept beside this file and tried
/// first.
pub(crate) fn cases(cases: u32) -> ProptestConfig {
    let seeds = FileFailurePersistence::Direct(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/seeds.txt"));
    ProptestConfig {
        cases,
        failure_persistence: Some(Box::new(seeds)),
        ..ProptestConfig::default()
    }
}
