//! What an agent hands to its successor, as protocol buffers. Later releases read it, so fields are only appended.
//!
//! Terms: park in `balancer/forwarder/forwarders.rs`; successor in `router/handover/running.rs`.

use std::os::fd::OwnedFd;

use prost::Message;

use pilothouse_proto::router::Verdicts;

/// The sockets of stopped forwarders. Dropping it resets the connections, unless another process has them too.
#[derive(Debug, Default)]
pub struct Parked {
    /// Each record with its descriptors. A connection has two: first the client's, then the server's.
    pub sockets: Vec<(Socket, Vec<OwnedFd>)>,
    /// The results of the controllers' health checks, which the successor uses until a session brings new ones.
    pub verdicts: Option<Verdicts>,
}

/// A listener, or a connection between a client and its server. A record with neither `listener` nor `connection` is a
/// client that has no server yet.
#[derive(Clone, PartialEq, Message)]
pub struct Socket {
    /// Where the forwarder that had this socket listens.
    #[prost(string, tag = "1")]
    pub listen: String,
    #[prost(string, tag = "2")]
    pub service: String,
    /// How long that forwarder's connections may stay open if the successor has no such forwarder.
    #[prost(uint64, tag = "3")]
    pub grace_ms: u64,
    /// The number of descriptors that belong to this record.
    #[prost(uint32, tag = "4")]
    pub descriptors: u32,
    #[prost(message, optional, tag = "5")]
    pub listener: Option<Listener>,
    #[prost(message, optional, tag = "6")]
    pub connection: Option<Connection>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Listener {
    /// An application of this host is known to listen at the same port.
    #[prost(bool, tag = "1")]
    pub is_shared: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Connection {
    /// The server as the list names it. The next two fields are the id and the name of the controller under which the
    /// list has this server.
    #[prost(string, tag = "1")]
    pub address: String,
    #[prost(uint64, tag = "2")]
    pub controller: u64,
    #[prost(string, tag = "3")]
    pub controller_name: String,
    /// The IP address and port of the server.
    #[prost(string, tag = "4")]
    pub peer: String,
    /// From the client to the server, and back.
    #[prost(message, required, tag = "5")]
    pub up: Direction,
    #[prost(message, required, tag = "6")]
    pub down: Direction,
    /// Whether the most recent bytes came from the client.
    #[prost(bool, tag = "7")]
    pub awaits_server: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Direction {
    /// Bytes that were read, but not written yet.
    #[prost(bytes = "vec", tag = "1")]
    pub unsent: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub read_bytes: u64,
    /// The FIN is passed on, or the receiver is gone.
    #[prost(bool, tag = "3")]
    pub is_done: bool,
    /// `None` unless a write has failed. It is true if the receiver had closed its side in order before that failure.
    #[prost(bool, optional, tag = "4")]
    pub broke_after_end: Option<bool>,
}
