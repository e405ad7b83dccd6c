//! Integration tests: real processes and in-process clusters, one binary.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod agents;
mod bench;
mod cli;
mod cluster_lifecycle;
mod conformance;
mod controllers;
mod demo;
mod diagnosis;
mod embedding;
mod faults_copies;
mod faults_identity;
mod faults_kill;
mod faults_log;
mod faults_router;
mod faults_start;
mod faults_stop;
mod faults_wire;
mod frozen;
mod guide;
mod health;
mod killed_recovery;
mod name_resolution;
mod narrow_terminal;
mod operator_commands;
mod partial_outages;
mod pki;
mod raft;
mod service_manager;
mod services;
mod setup;
mod storage;
mod support;
mod surface;
mod worst_day;
