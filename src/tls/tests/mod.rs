//! Tests with real sockets and handshakes. Each rejected certificate is wrong in exactly one way.

mod authority;
mod chains;
mod endorsements;
mod handshakes;
mod host_names;
mod limits;
mod loading;
mod reload;
mod renewal;
