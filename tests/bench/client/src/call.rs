//! The calls that are compared. Records have the same size in both systems.

use std::str::FromStr;
use std::time::UNIX_EPOCH;

use prost::Message;

use crate::messages::{
    GrantRequest, Label, ListUpdate, ListWatchRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RegisterRequest, RegisterResponse, StatusResponse,
};
use Operation::{Grant, LocalRead, Read, Register, Rewrite, Status, Write};
use System::{Etcd, Floor, Pilothouse};

pub(crate) const VALUE_BYTES: usize = 256;
/// Makes a registration as long as a Put with [`VALUE_BYTES`].
const LABEL_BYTES: usize = 217;
/// How every key and router id begins.
pub(crate) const PREFIX: &str = "record.";
/// The records of a registry in etcd share this many leases. One for each would double the time of a measurement.
pub(crate) const LEASES: u64 = 1000;
/// Longer than any measurement, so no lease needs a renewal.
const LEASE_S: u64 = 3600;

/// `RegisterResponse.Effect`
const NEW: i32 = 1;
const UPDATED: i32 = 2;
const UNCHANGED: i32 = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum System {
    Etcd,
    Pilothouse,
    /// Servers that store nothing. They show what client, framework and kernel can do at most.
    Floor,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Operation {
    /// Creates a record.
    Write,
    /// Creates the record of a usual router, with three short labels. In etcd it is attached to a lease.
    Register,
    /// Creates one of these leases. Only etcd has them.
    Grant,
    /// Creates or changes a record.
    Rewrite,
    /// Linearizable. In Pilothouse it is the same registration once more: the leader answers "unchanged" after a read
    /// barrier, and writes nothing.
    Read,
    /// From the state of one member. In Pilothouse it is a watch up to the first list.
    LocalRead,
    Status,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) system: System,
    pub(crate) operation: Operation,
}

impl FromStr for System {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "etcd" => Ok(Etcd),
            "pilothouse" => Ok(Pilothouse),
            "floor" => Ok(Floor),
            _ => Err(format!("unknown system {name}")),
        }
    }
}

impl FromStr for Call {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let (system, operation) = name.split_once('-').unwrap_or_default();
        let operation = match operation {
            "write" => Write,
            "rewrite" => Rewrite,
            "read" => Read,
            "local-read" => LocalRead,
            "status" => Status,
            _ => return Err(format!("unknown call {name}")),
        };
        Ok(Self {
            system: system.parse()?,
            operation,
        })
    }
}

impl Call {
    /// Whether the client has to cancel the call after the first response.
    pub(crate) fn is_endless(self) -> bool {
        (self.system, self.operation) == (Pilothouse, LocalRead)
    }

    pub(crate) fn path(self) -> &'static str {
        match (self.system, self.operation) {
            (Etcd, Write | Register | Rewrite) => "/etcdserverpb.KV/Put",
            (_, Grant) => "/etcdserverpb.Lease/LeaseGrant",
            (Etcd, Read | LocalRead) => "/etcdserverpb.KV/Range",
            (Etcd, Status) => "/etcdserverpb.Maintenance/Status",
            (Pilothouse, Write | Register | Rewrite | Read) => "/pilothouse.router.v1.RouterControl/Register",
            (Pilothouse, LocalRead) => "/pilothouse.router.v1.RouterControl/Watch",
            (Pilothouse, Status) => "/pilothouse.admin.v1.Admin/Status",
            (Floor, _) => "/bench.Echo/Echo",
        }
    }

    /// The request for the record with this number.
    pub(crate) fn request(self, record: u64) -> Vec<u8> {
        match (self.system, self.operation) {
            (Etcd, Write | Rewrite) | (Floor, _) => PutRequest {
                key: name(record).into(),
                value: vec![b'v'; VALUE_BYTES],
                lease: 0,
            }
            .encode_to_vec(),
            (Etcd, Register) => PutRequest {
                key: name(record).into(),
                value: usual_registration(record),
                lease: 1 + record % LEASES,
            }
            .encode_to_vec(),
            (_, Grant) => GrantRequest {
                ttl_s: LEASE_S,
                id: 1 + record,
            }
            .encode_to_vec(),
            (Pilothouse, Register) => usual_registration(record),
            (Etcd, Read | LocalRead) => RangeRequest {
                key: name(record).into(),
                serializable: self.operation == LocalRead,
            }
            .encode_to_vec(),
            (Pilothouse, Write | Read) => padded_registration(record, 1),
            // The time also orders the changes of successive processes.
            (Pilothouse, Rewrite) => {
                padded_registration(record, UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64)
            }
            (Pilothouse, LocalRead) => ListWatchRequest {
                protocol_min: 1,
                protocol_max: 2,
            }
            .encode_to_vec(),
            (_, Status) => Vec::new(),
        }
    }

    /// Whether a response says that the record was written or found, or names a leader.
    pub(crate) fn succeeded(self, response: &[u8]) -> bool {
        let effect = || RegisterResponse::decode(response).map_or(0, |response| response.effect);
        match (self.system, self.operation) {
            (Etcd, Write | Register | Rewrite) | (_, Grant) => {
                PutResponse::decode(response).is_ok_and(|response| response.header.is_some())
            }
            (Etcd, Read | LocalRead) => RangeResponse::decode(response).is_ok_and(|response| response.kvs.len() == 1),
            (Pilothouse, Write | Register) => effect() == NEW,
            (Pilothouse, Rewrite) => matches!(effect(), NEW | UPDATED),
            (Pilothouse, Read) => effect() == UNCHANGED,
            (Pilothouse, LocalRead) => ListUpdate::decode(response).is_ok_and(|update| !update.list.is_empty()),
            (Floor, _) => PutRequest::decode(response).is_ok_and(|response| response.value.len() == VALUE_BYTES),
            (_, Status) => StatusResponse::decode(response).is_ok_and(|status| status.leader != 0),
        }
    }
}

/// The key or router id of a record.
pub(crate) fn name(record: u64) -> String {
    format!("{PREFIX}{record:020}")
}

fn padded_registration(record: u64, sequence: u64) -> Vec<u8> {
    let digits = sequence.to_string();
    registration(
        record,
        sequence,
        [("pad", "v".repeat(LABEL_BYTES - digits.len()) + &digits)],
    )
}

fn usual_registration(record: u64) -> Vec<u8> {
    let labels = [
        ("site", format!("site-{}", record % 100)),
        ("role", "edge".to_owned()),
        ("host", format!("host-{record}")),
    ];
    registration(record, 1, labels)
}

fn registration<const N: usize>(record: u64, sequence: u64, labels: [(&str, String); N]) -> Vec<u8> {
    let labels = labels.map(|(key, value)| Label {
        key: key.to_owned(),
        value,
    });
    RegisterRequest {
        router_id: name(record),
        software_version: "0.4.0".to_owned(),
        boot_id: vec![7; 16],
        sequence,
        protocol_min: 1,
        protocol_max: 2,
        labels: labels.into(),
    }
    .encode_to_vec()
}
