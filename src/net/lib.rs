//! From a host name to a TCP connection. This module does not know TLS, Raft or any application protocol.
//!
//! ```text
//! Endpoint ── Resolver ──> addresses, as they arrive ── connect ──> one attempt every 250 ms ──> first connection
//!               └ hosts file, nameservers; the last good addresses if these fail or are late
//! ```
//!
//! | module | what it is |
//! |---|---|
//! | [`resolver`] | resolves names, with a deadline, and remembers the last good addresses |
//! | `cached_name` | the addresses of a name in a template, for as long as their TTL lasts |
//! | `server_name` | the addresses of a name that checks and forwarders dial, refreshed every few seconds |
//! | [`mod@connect`] | tries all addresses of an endpoint, staggered, each with a timeout |
//! | `probe` | tests an address without its application noticing |
//! | [`stagger`] | runs attempts in parallel, started one after the other |
//! | [`error`] | connection errors with the stage that failed |
//! | `host_files` | parses the hosts file and `resolv.conf` |
//! | `shortcuts` | spares a repeated look-up a large hosts file and the search domains |
//! | `nameservers` | looks names up in the hosts file and DNS; the only module that uses hickory |
//!
//! The *last good addresses* of a name are those that the resolver remembers from an earlier look-up. A *template* is a
//! configuration file that a router renders.
//!
//! The product never calls `getaddrinfo`: in a static binary it would load the modules of `/etc/nsswitch.conf`, and
//! with them a second libc. Only the hosts file and DNS are used.

mod cached_name;
pub mod connect;
pub mod error;
mod host_files;
mod nameservers;
mod probe;
pub mod resolver;
mod server_name;
mod shortcuts;
pub mod stagger;
#[cfg(test)]
mod tests;

pub use cached_name::CachedName;
pub use connect::{ADDRESS_TIMEOUT, Handshake, connect, connect_to};
pub use error::{AddressFailure, DialError, Stage};
pub use probe::probe;
pub use resolver::{AddressSink, Lookup, Resolver};
pub use server_name::ServerName;
