//! Replays the corpus of the fuzzer, and inputs that once broke a decoder. It needs neither libFuzzer nor nightly Rust.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod malformations;
mod targets;

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use targets::TARGETS;

/// With fewer, the corpus no longer gets past a checksum or a format marker. Peers get only three codes.
const ACCEPTED_MIN: usize = 2;
const REFUSAL_CODES_MIN: usize = 3;

#[test]
fn every_input_of_the_corpus_is_accepted_or_refused_cleanly() {
    for target in TARGETS {
        let path = format!(
            "{}/tests/fuzz/corpus/{}.base64",
            env!("CARGO_MANIFEST_DIR"),
            target.name
        );
        let (mut accepted, mut codes) = (0, BTreeSet::new());
        for (number, line) in (1..).zip(std::fs::read_to_string(&path).unwrap().lines()) {
            let outcome = std::panic::catch_unwind(|| target.run_input(&STANDARD.decode(line).unwrap()));
            match outcome.unwrap_or_else(|_| panic!("{path}:{number} fails")) {
                Ok(()) => accepted += 1,
                Err(refused) => _ = codes.insert(refused.code),
            }
        }
        println!(
            "{}: {accepted} inputs accepted, the others refused as {codes:?}",
            target.name
        );
        assert!(
            accepted >= ACCEPTED_MIN && codes.len() >= REFUSAL_CODES_MIN,
            "{path} is out of date"
        );
    }
}
