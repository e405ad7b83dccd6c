//! Protocol 1's messages as they were, written down by hand. Never edited, and nothing of the library is in here: when
//! the library's own messages drift from these, routers that are not upgraded are lost.
//!
//! What came with later protocols is not known here, as it is not known to those routers: versions of lists, offered
//! ranges of protocols, capabilities, keys, endorsements.

use std::collections::BTreeMap;

use prost::{Enumeration, Message, Oneof};

#[derive(Clone, PartialEq, Message)]
pub struct RegisterRequest {
    #[prost(string, tag = "1")]
    pub router_id: String,
    #[prost(string, tag = "2")]
    pub software_version: String,
    #[prost(bytes = "vec", tag = "3")]
    pub boot_id: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    #[prost(btree_map = "string, string", tag = "7")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Effect {
    Unspecified = 0,
    New = 1,
    Updated = 2,
    Unchanged = 3,
}

#[derive(Clone, PartialEq, Message)]
pub struct RegisterResponse {
    #[prost(enumeration = "Effect", tag = "1")]
    pub effect: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub cluster_id: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RouterMessage {
    #[prost(oneof = "RouterSays", tags = "1, 2, 3, 4")]
    pub kind: Option<RouterSays>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum RouterSays {
    #[prost(message, tag = "1")]
    Hello(Hello),
    #[prost(message, tag = "2")]
    Ack(Ack),
    #[prost(message, tag = "3")]
    Nack(Nack),
    #[prost(message, tag = "4")]
    Heartbeat(RouterHeartbeat),
}

#[derive(Clone, PartialEq, Message)]
pub struct ControllerMessage {
    #[prost(oneof = "ControllerSays", tags = "1, 2, 3, 4, 5")]
    pub kind: Option<ControllerSays>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum ControllerSays {
    #[prost(message, tag = "1")]
    Welcome(Welcome),
    #[prost(message, tag = "2")]
    Refused(Refused),
    #[prost(message, tag = "3")]
    Update(ListUpdate),
    #[prost(message, tag = "4")]
    Heartbeat(ControllerHeartbeat),
    #[prost(message, tag = "5")]
    Goodbye(Goodbye),
}

#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(string, tag = "1")]
    pub router_id: String,
    #[prost(string, tag = "2")]
    pub software_version: String,
    #[prost(bytes = "vec", tag = "3")]
    pub boot_id: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Digest {
    #[prost(uint32, tag = "1")]
    pub scheme: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Welcome {
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub cluster_id: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub controller_id: u64,
    #[prost(uint64, tag = "5")]
    pub leader_hint: u64,
    #[prost(uint32, tag = "6")]
    pub heartbeat_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Refused {
    #[prost(string, tag = "1")]
    pub reason: String,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(string, tag = "3")]
    pub hint: String,
    #[prost(uint32, tag = "4")]
    pub supported_min: u32,
    #[prost(uint32, tag = "5")]
    pub supported_max: u32,
    #[prost(uint32, tag = "6")]
    pub retry_after_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Goodbye {
    #[prost(string, tag = "1")]
    pub reason: String,
    #[prost(string, tag = "2")]
    pub hint: String,
    #[prost(uint32, tag = "3")]
    pub retry_after_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListUpdate {
    #[prost(uint64, tag = "1")]
    pub nonce: u64,
    #[prost(uint32, tag = "2")]
    pub protocol: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub list: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub digest: Option<Digest>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Ack {
    #[prost(uint64, tag = "1")]
    pub nonce: u64,
    #[prost(message, optional, tag = "3")]
    pub digest: Option<Digest>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Nack {
    #[prost(uint64, tag = "1")]
    pub nonce: u64,
    #[prost(string, tag = "2")]
    pub reason: String,
    #[prost(string, tag = "3")]
    pub message: String,
    #[prost(string, tag = "4")]
    pub hint: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct RouterHeartbeat {
    #[prost(uint64, repeated, tag = "2")]
    pub reached_controllers: Vec<u64>,
    #[prost(string, tag = "3")]
    pub source: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ControllerHeartbeat {
    #[prost(message, optional, tag = "1")]
    pub digest: Option<Digest>,
    #[prost(uint64, tag = "2")]
    pub leader_contact_age_ms: u64,
    #[prost(uint64, tag = "3")]
    pub leader_hint: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct WatchRequest {
    #[prost(string, tag = "1")]
    pub router_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct FlatList {
    #[prost(string, repeated, tag = "1")]
    pub addresses: Vec<String>,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}
