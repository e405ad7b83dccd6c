//! Integration tests that take long, or need other programs or namespaces. They fail without those. Run them with
//! `cargo test --test slow`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod commands;
mod controllers;
mod faults;
mod lab;
mod raft;
mod services;
mod setup;
mod storage;
mod surface;
