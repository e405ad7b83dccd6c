//! Mixed clusters of this build and the previous release, in every order in which an operator may upgrade or go back.
//!
//! ```text
//! builds ─── the older builds and their binaries        mixed ── a cluster of both builds, with load and monitors
//! lists ──── monitors every controller                  held ─── monitors every router
//! orders ─── the upgrades                               demo ─── the scenario of `pilothouse demo`
//! promises ─ wire and disk formats of those builds
//! ```
//!
//! `.ci/compat.sh` compiles the older binaries from this project's history. That takes time and needs a complete clone,
//! so `cargo test` omits this suite. `cargo test --test compat` runs it, and fails if a binary is missing.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]
#![allow(clippy::print_stdout, reason = "what was measured is shown with --nocapture")]

mod builds;
mod demo;
mod held;
mod lists;
mod mixed;
mod orders;
mod promises;

/// Tests run one at a time: two cores are enough for only one cluster.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
