//! Integration tests: real processes and in-process clusters, one binary.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod agents;
mod commands;
mod controllers;
mod faults;
mod frozen;
mod lab;
mod raft;
mod services;
mod setup;
mod storage;
mod support;
mod surface;
