//! Quick integration tests: real processes and in-process clusters. They need no other program than a shell.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod agents;
mod commands;
mod controllers;
mod failover;
mod frozen;
mod raft;
mod storage;
