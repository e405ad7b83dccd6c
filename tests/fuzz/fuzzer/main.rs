//! Runs the target that `FUZZ_TARGET` names under libFuzzer. One binary serves all targets, so it is linked only once.
#![no_main]

#[path = "../targets/mod.rs"]
mod targets;

use std::sync::LazyLock;

use targets::Target;

static TARGET: LazyLock<Target> = LazyLock::new(|| Target::named(&std::env::var("FUZZ_TARGET").unwrap_or_default()));

libfuzzer_sys::fuzz_target!(|input: &[u8]| drop(TARGET.run_input(input)));
