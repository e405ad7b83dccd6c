//! Pilothouse: a Raft-backed controller cluster whose routers can never be stranded by a bad controller list.
//!
//! ```text
//!              main ── cli
//!                      │ └────────────┐
//!                 controller        router          shells: sockets, disk, clock
//!                  │      │           │
//!                raft    rpc ─────────┘             raft and rpc do not know each other;
//!                  │      │                         the controller joins them
//!               storage  tls
//!                  │      │
//!                  │     net                        names and connections, below raft too
//!                  └── domain                       pure decisions over plain values
//! ```
//!
//! `ops`, `proto` and `conformance` are left out of the picture.
//! Each folder of `src` is a crate, whose manifest limits what it may use. This one only joins them.
//!
//! | crate | what it is |
//! |---|---|
//! | [`domain`] | every decision, as a plain function: list, membership, acceptance, negotiation, state |
//! | [`storage`] | the only crate that knows sled: log, votes, format marker, snapshot files |
//! | [`raft`] | the only crate that knows openraft: log store, state machine, peer protocol |
//! | [`rpc`] | clients, wire <-> domain, errors |
//! | [`net`] | from a host name to a connection: look-ups, last good addresses, staggered attempts |
//! | [`tls`] | the only crate that knows rustls and X.509: identities, verification, reload, a small authority |
//! | [`controller`] | the controller daemon: store -> raft -> services -> drain |
//! | [`router`] | the router agent: its sessions with controllers, and the list that it holds and saves |
//! | [`conformance`] | the fake controller, the fake router, and the cases that test routers; known to the command line only |
//! | [`ops`] | HTTP, metrics, events, alerts, liveness, files and notifications for systemd |
//! | [`cli`] | commands and their rendering |
//! | [`guide`] | pages for operators: `pilothouse help TOPIC` prints them |
//! | [`proto`] | generated messages, and the codec that bounds what decoding them may allocate |
//!
//! # Where a change goes
//!
//! **A new reason to refuse a list**
//!
//! - if the list alone shows it: `src/domain/list/controller_list/defect.rs`, and the check in `mod.rs` beside it
//! - if it depends on what the router holds: `src/domain/list/acceptance/refusal.rs`, and the check in `mod.rs` beside it
//! - examples: `src/domain/fixtures/refusals.rs`, `tests/data/transcripts/offers.txt`
//! - its code, for other routers: `proto/README.md`
//!
//! **A new admin call**
//!
//! - messages: `proto/admin.proto`, recorded in `tests/data/wire.txt`
//! - permission: `src/domain/replicated/access.rs`; handler: `src/controller/admin/service/mod.rs`; client: `calls.rs` and `plain_calls.rs` in `src/rpc/client`
//! - only for a read that picks the freshest of several answers: `src/rpc/view.rs`
//! - command: the folder of its group in `src/cli`
//! - tests that list all calls: `tests/it/controllers/secure/roles.rs`, `tests/it/operator_commands/scripted.rs`
//!
//! **A new metric**: `src/controller/metrics.rs` or `src/router/metrics.rs`, and the code that updates it. One that is
//! read when it is scraped needs only `src/controller/health/gauges.rs`.
//!
//! `cargo test --test tidy` checks the rules of the code base in seconds.
//!
//! # Decisions that may surprise
//!
//! - A controller with a wiped directory or a duplicate id cannot tell at its start that it was a member. So it does not exit: it
//!   stays blank, the members reject it, and it logs every ten seconds what to do.
//! - A journal in front of sled makes an append one write and one `fdatasync`. Entries reach sled in the background.
//! - Raft has one worker thread and one batch of registrations in flight: more of either was slower.
//! - A new leader answers most steps of openraft's search for a member's last entry itself, after one request for the end.
//! - gRPC for routers and operators is served directly on h2, without tonic's server: a session writes to its own stream.
//! - Which start of a member is the latest is part of its announcement, which it writes at each start from feature level 4 on.
//! - Index 0 of a list version is rejected at every input instead of by type: the field is a plain number.
//! - A viewer cannot save a snapshot, although that changes nothing: it contains the hashes of join tokens.
//! - Traces leave as OTLP/JSON through the HTTP client of the alerts, without the OpenTelemetry SDK: there are few spans.
//! - The simulation runs the unchanged binary on a preloaded library, not on turmoil: so it includes threads, sled and TLS.
//! - `cargo test` asserts no duration. Promises in seconds are in `tests/timing`, which runs alone on an optimized build.
//! - Hidden, deprecated items keep the names of version 0.2 for programs that embed a router.

pub use pilothouse_cli as cli;
pub use pilothouse_conformance as conformance;
pub use pilothouse_controller as controller;
pub use pilothouse_domain as domain;
pub use pilothouse_guide as guide;
pub use pilothouse_net as net;
pub use pilothouse_ops as ops;
pub use pilothouse_proto as proto;
pub use pilothouse_raft as raft;
pub use pilothouse_router as router;
pub use pilothouse_rpc as rpc;
pub use pilothouse_storage as storage;
pub use pilothouse_tls as tls;
