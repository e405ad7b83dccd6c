//! Every decision of the load balancer, as synchronous functions over plain values. As in `domain`, nothing here uses
//! async, clocks, files or sockets.
//!
//! A service either has a primary, or is *balanced* over its servers.
//!
//! # Why did this client go to that server?
//!
//! Ask these questions in order. Modules are those of this crate, and paths are below `src`.
//!
//! 1. **Which servers did the router have?** It had those in its list. A drained server leaves the list, unless its
//!    service has a primary. A server on a drained host stays in the list, with a mark. See
//!    `domain/list/services/definitions`.
//! 2. **What did the health checks say?** A controller has a result when two attempts agree. A server fails if most of
//!    the controllers that are heard say so. "Unreachable" stays unconfirmed until most voters say so. See `checks`,
//!    with its modules `history`, `aggregator` and `votes`.
//! 3. **Which server was the primary?** The controllers name it, and only they know which servers are backups. See
//!    `checks::primary`.
//! 4. **What was sent to the routers?** In a service with a primary, all other servers are sent as failing. In a
//!    balanced service whose undrained servers all fail, a server is sent as passing if it responds, and works as the
//!    primary of another service. See `checks::decision`.
//! 5. **Which verdicts did the router use?** It takes the latest primary from a controller that is not outdated, and
//!    for each server the verdict that changed last. Verdicts end with their session, except for a short time after a
//!    reload. The primary stays, even across a restart, but clients then wait briefly for a first verdict. See
//!    `following`, `verdicts::merged`, `first_verdict` and `balancer/forwarder/verdicts`.
//! 6. **What had the router seen itself?** A server is down after a failed or overtaken attempt to connect (see step
//!    8). It is mute for round robin after one unanswered connection, and for sticky forwarders and operators after
//!    three. See `forwarding::Observations` and `balancer/forwarder/target.rs`.
//! 7. **Which server came first?** A service with a primary uses no other server. A balanced service tries all servers
//!    in the order of `steering::Preference`, and the failing ones last. Equal servers take turns, unless the forwarder
//!    is sticky. See `steering::Mode::order` and `balancer/forwarder/affinity.rs`.
//! 8. **Why did the client not get that first server?** The attempt failed, or took over 250 ms and was overtaken by the
//!    next server of the same round. If the primary fails, a client waits up to 5 s for a successor, and then tries the
//!    failed primary. See `balancer/forwarder/dialing.rs`.
//! 9. **Why was the connection reset later?** `steering::ResetReason` lists the reasons. See `reset_reason` in
//!    `balancer/forwarder/targets.rs`, `steering::failure` and `silence`.
//!
//! # Who says that a server is healthy?
//!
//! Six enums do, each for another observer or reader. Routers get only the left column.
//!
//! ```text
//!                     CheckOutcome: what one controller's check has found
//!                           │
//!                           │ each controller counts all outcomes (checks::decision)
//!          ┌────────────────┴─────────────────────────────┐
//!          ▼                                              ▼
//! RoutingVerdict: what routers should do,        MajorityResult: what most controllers have
//! and how soon open connections end              found, and whether the server responds
//!          │                                              │
//!          ▼                                              │
//! Verdict: the same, as only passing or                   │
//! failing; the public API has this form                   │
//!          │                                              │
//!          │ ◄──── Health: what one router's ───────────► │ ServerFacts, with the sums over
//!          │       own connections show                   │ all routers (judgement)
//!          ▼                                              ▼
//! the order of the servers (steering)            ServerState: what operators are shown
//! ```
//!
//! The columns differ on purpose. A healthy backup has the `MajorityResult` that it passes, and the `RoutingVerdict`
//! that it fails. In step 4, it is the other way round for the primary that a balanced service falls back to.
//!
//! No verdict is part of the list, or can take a balanced service away. That is P14 in `guide/promises.md`.
//!
//! # Is a planned change safe?
//!
//! | question | where |
//! |---|---|
//! | Could it take a service down? | `guard` |
//! | Will it move a primary? | `checks::primary::forecast` |
//! | Which services can move to a new host, and in which order? | `domain/list/services/definitions/moving.rs` |
//! | Is a new or restarted server ready? | `readiness` |
//! | Does this router hold up a drain? | `waiting` |
//! | Should the command go on, wait or fail? | `drain_wait` |
//!
//! Terms: mute, verdict in `guide/concepts.md`; heard in `balancer/rules/checks/votes.rs`; sticky in
//! `balancer/rules/forwarding.rs`.

pub mod checks;
#[cfg(test)]
mod connection_tests;
pub mod drain_wait;
pub mod first_verdict;
pub mod following;
pub mod forwarding;
#[cfg(test)]
mod forwarding_tests;
pub mod guard;
pub mod judgement;
pub mod readiness;
pub mod silence;
pub mod steering;
pub mod verdicts;
pub mod waiting;
