//! Pilothouse: a Raft-backed controller cluster whose routers can never be stranded by a bad controller list.
//!
//! # For your program
//!
//! This program runs a router inside its own process, and prints each list of controllers. [`guide::embedding`] says
//! how to run it against the demo, and which dependencies it needs.
//!
//! ```no_run
//! use std::error::Error;
//! use std::io::{self, Write};
//!
//! use pilothouse::router::config::RouterFile;
//! use pilothouse::router::{Agent, AgentParts, HeldList};
//!
//! /// Reads the `router.toml` that `pilothouse router enroll` has written.
//! pub fn enrolled(path: &str) -> Result<RouterFile, Box<dyn Error>> {
//!     let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
//!     Ok(toml_edit::de::from_str(&text)?)
//! }
//!
//! /// Starts a router agent, and applies each list of controllers that it accepts.
//! pub async fn follow(config: RouterFile, mut apply: impl FnMut(&HeldList)) -> Result<(), Box<dyn Error>> {
//!     let agent = Agent::start(config.validate()?, AgentParts::default()).await?;
//!     let mut lists = agent.lists();
//!     loop {
//!         // The last list stays in use while no controller responds, and after a restart.
//!         let held = lists.borrow_and_update().clone();
//!         if let Some(held) = held {
//!             apply(&held);
//!         }
//!         lists.changed().await?;
//!     }
//! }
//!
//! fn print(held: &HeldList) {
//!     let mut line = format!("list {}:", held.list.version());
//!     for controller in held.list.controllers().iter() {
//!         for endpoint in &controller.endpoints {
//!             line += &format!(" {endpoint}");
//!         }
//!     }
//!     // Unlike `println!`, this does not end the router when the reader of its output has gone.
//!     _ = writeln!(io::stdout(), "{line}");
//! }
//!
//! async fn run() -> Result<(), Box<dyn Error>> {
//!     let path = std::env::args().nth(1).ok_or("usage: follow ROUTER.TOML")?;
//!     follow(enrolled(&path)?, print).await
//! }
//!
//! #[tokio::main]
//! async fn main() {
//!     if let Err(error) = run().await {
//!         _ = writeln!(io::stderr(), "{error}");
//!         std::process::exit(1);
//!     }
//! }
//! ```
//!
//! | to | use |
//! |---|---|
//! | run a router in your process | [`router::Agent`], with [`router::config`] |
//! | read its list, its services and its state | [`domain::controller_list`], [`router::outputs`], [`router::status`] |
//! | get its certificate for a token | [`router::enrolling`] |
//! | administer a cluster | [`rpc::client`], with the messages of [`proto`] |
//! | test a router of your own | [`conformance`], with the default feature `lab` |
//!
//! This function makes one admin call:
//!
//! ```ignore
#![doc = include_str!("admin_example.rs")]
//! ```
//!
//! # For the binary
//!
//! The crates behind this one are internal: what this crate does not export can change in any release. Each is a folder
//! of `src`, and its manifest limits what it may use.
//!
//! **The core** keeps the membership in a Raft log, derives the list from it, and registers routers:
//!
//! ```text
//!          controller          router          shells: sockets, disk, clock
//!           │      │             │
//!         raft    rpc ───────────┘             raft and rpc do not know each other;
//!           │      │                           the controller joins them
//!        storage   │
//!           └── domain                         pure decisions over plain values
//! ```
//!
//! | crate | what it is |
//! |---|---|
//! | `domain` | every decision of the core: membership, the list, its acceptance, negotiation, the replicated state |
//! | `storage` | the only crate that knows sled: log, votes, format marker, snapshot files |
//! | `raft` | the only crate that knows openraft: log store, state machine, peer protocol |
//! | `rpc` | clients, errors, conversions between messages and the domain, and the problems that `check` lists |
//! | `controller` | a running controller: it publishes the list, and serves routers and operators over gRPC |
//! | `router` | the router agent: its sessions with controllers, and the list that it holds and saves |
//!
//! **The load balancer** puts the list to work:
//!
//! | crate | what it is |
//! |---|---|
//! | `balancer/rules` | every decision on servers: verdicts, the primary, their order, and which changes are safe |
//! | `balancer/checks` | its part in a controller: runs the health checks, and sums up the services |
//! | `balancer/forwarder` | its part in a router: forwards TCP connections |
//!
//! **The binary** is built on both. `main.rs` calls `cli`, which calls `daemon` and `lab`:
//!
//! | crate | what it is |
//! |---|---|
//! | `cli` | the tree of commands, and the commands of an operator |
//! | `daemon` | runs a controller or a router as a process: its home, its first start, its reloads |
//! | `lab` | `demo`, `bench` and `conformance` |
//! | `console` | what those three share: input, settings, output, and the connection to a cluster |
//!
//! **These crates serve the others:**
//!
//! | crate | what it is |
//! |---|---|
//! | `proto` | generated messages, and the codec that bounds what decoding them may allocate |
//! | `net` | from a host name to a connection: look-ups, last good addresses, staggered attempts |
//! | `tls` | the only crate that knows rustls and X.509: identities, verification, reload, a small authority |
//! | `ops` | events, alerts, metrics, HTTP, files, and notifications for systemd |
//! | `conformance` | the fake controller, the fake router, and the cases that test routers |
//! | `guide` | the manual, whose pages `pilothouse help TOPIC` prints |
//!
//! `architecture.md` beside this file follows a list, a router and a health check through these crates, and says where
//! a change goes.

#[cfg(feature = "lab")]
pub use pilothouse_conformance as conformance;
pub use pilothouse_guide as guide;
pub use pilothouse_proto as proto;

/// Plain values: the list of controllers, and the names and addresses in it.
pub mod domain {
    pub use pilothouse_domain::{controller_list, endpoint, ids, principal};

    /// What a router compares before it accepts a list.
    pub mod acceptance {
        pub use pilothouse_domain::acceptance::{Floor, HeldVersion};
    }

    /// How well a list is signed.
    pub mod endorsement {
        pub use pilothouse_domain::endorsement::Rank;
    }

    /// The level of a cluster's data formats.
    pub mod feature {
        pub use pilothouse_domain::feature::FeatureLevel;
    }

    /// The controllers of a cluster.
    pub mod membership {
        pub use pilothouse_domain::membership::{Membership, PublicKey, Role};
    }

    /// The services in a list, and their servers.
    pub mod services {
        pub use pilothouse_domain::services::{Address, ServiceName, Services};

        /// What a forwarding router knows about a server.
        pub mod forwarding {
            pub use pilothouse_balancer_rules::forwarding::{Health, Standing};
        }
    }
}

/// The parts of a configuration that both daemons have, and their events.
pub mod ops {
    pub use pilothouse_ops::{HttpService, ServiceStatus, config, events};
}

/// A router inside your process.
pub mod router {
    pub use pilothouse_router::{Agent, AgentError, AgentParts, HeldList, Verdict, config, enrolling, outputs, status};
    pub use pilothouse_router::{ConnectError, Connected, Connector, TcpConnector, Timing, TlsFile};

    /// Where a router has learned a controller's address.
    pub mod candidates {
        pub use pilothouse_router::candidates::Tier;
    }

    /// How a router checks the signatures of a list.
    pub mod keeper {
        pub use pilothouse_router::keeper::Verifier;
    }

    /// How a router saves its list.
    pub mod list_store {
        pub use pilothouse_router::list_store::{Disk, HostDisk, OpenError, ReserveController};
    }
}

/// The client of the admin service, and the token with which a router enrolls.
pub mod rpc {
    pub use pilothouse_rpc::{client, join_token};
}

/// Certificates, and connections that use them.
pub mod tls {
    pub use pilothouse_tls::{CredentialFiles, CredentialsError, Security, TlsConfig, TlsFile};
}
