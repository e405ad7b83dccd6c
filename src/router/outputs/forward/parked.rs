//! What an agent hands to its successor, as protocol buffers. Later releases read it, so fields are only appended.

use std::os::fd::OwnedFd;

use prost::Message;

use pilothouse_proto::router::Verdicts;

/// The sockets of stopped forwarders. Dropping it resets the connections, unless another process has them too.
#[derive(Debug, Default)]
pub(crate) struct Parked {
    pub(crate) sockets: Vec<(Socket, Vec<OwnedFd>)>,
    /// The verdicts last until a session brings new ones.
    pub(crate) verdicts: Option<Verdicts>,
}

/// A listener, a client without a server yet, or a client and its server.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Socket {
    #[prost(string, tag = "1")]
    pub(crate) listen: String,
    #[prost(string, tag = "2")]
    pub(crate) service: String,
    /// The remaining grace of its connections, if the successor has no such forwarder.
    #[prost(uint64, tag = "3")]
    pub(crate) grace_ms: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) descriptors: u32,
    #[prost(message, optional, tag = "5")]
    pub(crate) listener: Option<Listener>,
    #[prost(message, optional, tag = "6")]
    pub(crate) connection: Option<Connection>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Listener {
    /// An application of this host is known to listen at the same port.
    #[prost(bool, tag = "1")]
    pub(crate) is_shared: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Connection {
    /// The address of the list, with the id and the name of its member.
    #[prost(string, tag = "1")]
    pub(crate) address: String,
    #[prost(uint64, tag = "2")]
    pub(crate) controller: u64,
    #[prost(string, tag = "3")]
    pub(crate) controller_name: String,
    /// The IP address and port of the server.
    #[prost(string, tag = "4")]
    pub(crate) peer: String,
    /// From the client to the server, and back.
    #[prost(message, required, tag = "5")]
    pub(crate) up: Direction,
    #[prost(message, required, tag = "6")]
    pub(crate) down: Direction,
    /// The client has sent the last bytes.
    #[prost(bool, tag = "7")]
    pub(crate) awaits_server: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Direction {
    /// Bytes that were read, but not written yet.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) unsent: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) read_bytes: u64,
    /// The FIN is passed on, or the receiver is gone.
    #[prost(bool, tag = "3")]
    pub(crate) is_done: bool,
    /// Present if a write has failed: whether the reader had ended in order before.
    #[prost(bool, optional, tag = "4")]
    pub(crate) broke_after_end: Option<bool>,
}
