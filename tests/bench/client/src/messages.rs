//! The messages of etcd and Pilothouse, with the fields that this client uses. Neither protocol ever changes a field.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub(crate) lease: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GrantRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) ttl_s: u64,
    /// 0: etcd chooses it.
    #[prost(uint64, tag = "2")]
    pub(crate) id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = "2")]
    pub(crate) member_id: u64,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bool, tag = "7")]
    pub(crate) serializable: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(crate) kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) create_request: Option<RangeRequest>,
}

/// Sent when a watch is created, and for each change. The revision increases with each change.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Label {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RegisterRequest {
    #[prost(string, tag = "1")]
    pub(crate) router_id: String,
    #[prost(string, tag = "2")]
    pub(crate) software_version: String,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) boot_id: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub(crate) sequence: u64,
    #[prost(uint32, tag = "5")]
    pub(crate) protocol_min: u32,
    #[prost(uint32, tag = "6")]
    pub(crate) protocol_max: u32,
    #[prost(message, repeated, tag = "7")]
    pub(crate) labels: Vec<Label>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RegisterResponse {
    #[prost(int32, tag = "1")]
    pub(crate) effect: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListVersion {
    #[prost(uint32, tag = "1")]
    pub(crate) epoch: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Digest {
    #[prost(uint32, tag = "1")]
    pub(crate) scheme: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HeldVersion {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) cluster_id: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub(crate) version: Option<ListVersion>,
    #[prost(message, optional, tag = "3")]
    pub(crate) digest: Option<Digest>,
    #[prost(uint32, tag = "4")]
    pub(crate) rank: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(string, tag = "1")]
    pub(crate) router_id: String,
    #[prost(string, tag = "2")]
    pub(crate) software_version: String,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) boot_id: Vec<u8>,
    #[prost(uint32, tag = "4")]
    pub(crate) protocol_min: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) protocol_max: u32,
    #[prost(string, repeated, tag = "6")]
    pub(crate) capabilities: Vec<String>,
    #[prost(message, optional, tag = "7")]
    pub(crate) held: Option<HeldVersion>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Ack {
    #[prost(uint64, tag = "1")]
    pub(crate) nonce: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) version: Option<ListVersion>,
    #[prost(message, optional, tag = "3")]
    pub(crate) digest: Option<Digest>,
    #[prost(uint32, tag = "4")]
    pub(crate) rank: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RouterHeartbeat {
    #[prost(message, optional, tag = "1")]
    pub(crate) held: Option<HeldVersion>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) reached_controllers: Vec<u64>,
    #[prost(string, tag = "3")]
    pub(crate) source: String,
    #[prost(message, optional, tag = "9")]
    pub(crate) forwarding: Option<Forwarding>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Forwarding {
    #[prost(message, repeated, tag = "1")]
    pub(crate) addresses: Vec<ForwardedAddress>,
    #[prost(uint32, tag = "2")]
    pub(crate) copies: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ForwardedAddress {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
    #[prost(string, tag = "3")]
    pub(crate) health: String,
    #[prost(uint64, tag = "4")]
    pub(crate) connections: u64,
}

/// At most one field is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RouterMessage {
    #[prost(message, optional, tag = "1")]
    pub(crate) hello: Option<Hello>,
    #[prost(message, optional, tag = "2")]
    pub(crate) ack: Option<Ack>,
    #[prost(message, optional, tag = "4")]
    pub(crate) heartbeat: Option<RouterHeartbeat>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Welcome {
    #[prost(uint32, tag = "6")]
    pub(crate) heartbeat_ms: u32,
    #[prost(uint32, tag = "7")]
    pub(crate) reconnect_spread_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Refused {
    #[prost(string, tag = "1")]
    pub(crate) reason: String,
    #[prost(uint32, tag = "6")]
    pub(crate) retry_after_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Goodbye {
    #[prost(string, tag = "1")]
    pub(crate) reason: String,
    #[prost(uint32, tag = "3")]
    pub(crate) retry_after_ms: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) move_to: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListUpdate {
    #[prost(uint64, tag = "1")]
    pub(crate) nonce: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) list: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub(crate) digest: Option<Digest>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) endorsements: Vec<()>,
    #[prost(uint32, tag = "8")]
    pub(crate) ack_after_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControllerHeartbeat {
    #[prost(uint32, tag = "5")]
    pub(crate) heartbeat_ms: u32,
    #[prost(uint32, tag = "6")]
    pub(crate) reconnect_spread_ms: u32,
}

/// At most one field is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControllerMessage {
    #[prost(message, optional, tag = "1")]
    pub(crate) welcome: Option<Welcome>,
    #[prost(message, optional, tag = "2")]
    pub(crate) refused: Option<Refused>,
    #[prost(message, optional, tag = "3")]
    pub(crate) update: Option<ListUpdate>,
    #[prost(message, optional, tag = "4")]
    pub(crate) heartbeat: Option<ControllerHeartbeat>,
    #[prost(message, optional, tag = "5")]
    pub(crate) goodbye: Option<Goodbye>,
    #[prost(bytes = "vec", optional, tag = "7")]
    pub(crate) verdicts: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControllerList {
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) cluster_id: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    pub(crate) version: Option<ListVersion>,
}

/// Another part of a `ControllerList`. It is decoded only for a reconnection, because the client shares the servers' CPU.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListedControllers {
    #[prost(message, repeated, tag = "6")]
    pub(crate) controllers: Vec<ListedController>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListedController {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, repeated, tag = "4")]
    pub(crate) endpoints: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Readdress {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, repeated, tag = "3")]
    pub(crate) router: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) add: Option<AddMember>,
    #[prost(message, optional, tag = "5")]
    pub(crate) readdress: Option<Readdress>,
}

/// Of both systems. Only etcd has `is_learner`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AddMember {
    #[prost(string, tag = "1")]
    pub(crate) peer: String,
    #[prost(bool, tag = "2")]
    pub(crate) is_learner: bool,
}

/// Of both systems.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TransferRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) to: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListWatchRequest {
    #[prost(uint32, tag = "2")]
    pub(crate) protocol_min: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) protocol_max: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusResponse {
    #[prost(uint64, tag = "4")]
    pub(crate) leader: u64,
}
