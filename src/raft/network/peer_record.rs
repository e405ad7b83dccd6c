//! [`PeerRecord`]: how a controller identifies itself to its peers.

use crate::codec::{decode_keys, encode_endpoints, encode_keys};
use crate::peers::claim::Claim;
use crate::peers::identity::{earlier_boots, parse_start};
use crate::peers::links::{timing_from_wire, timing_to_wire};
use crate::settings::InitialMember;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::feature::{Announcement, FeatureLevel};
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName, Incarnation};
use pilothouse_domain::membership::{Member, PublicKey};
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_domain::starts::Lineage;
use pilothouse_domain::timing::Timing;
use pilothouse_proto::peer::{self, IdentifyResponse};

const MIB: u64 = 1024 * 1024;

/// The response to `Identify`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRecord {
    /// The random id of the controller's data directory. A wiped directory gets a new one.
    pub incarnation: Incarnation,
    /// Id of the controller; `None` until one is assigned. A controller that waits to join reports its configured id,
    /// if it has one.
    pub id: Option<ControllerId>,
    /// Cluster and epoch; `None` while the controller is blank, which means that it belongs to no cluster yet.
    pub cluster: Option<(ClusterId, Epoch)>,
    pub name: ControllerName,
    /// Addresses for other controllers.
    pub peer: Vec<Endpoint>,
    pub router: Vec<Endpoint>,
    pub admin: Vec<Endpoint>,
    /// Whether the controller is configured to wait until a cluster adds it.
    pub joins: bool,
    pub software_version: String,
    /// Oldest feature level that the build reads.
    pub level_min: FeatureLevel,
    /// Newest feature level that the build reads and writes.
    pub level_max: FeatureLevel,
    /// Router protocols that the build serves.
    pub protocols: ProtocolRange,
    /// Reserved for future use. This build reports none.
    pub keys: Vec<PublicKey>,
    /// Index of the last log entry, even if that was purged; `None` if there has been no entry.
    pub last_log: Option<u64>,
    /// Index of the last applied entry; `None` if there is none.
    pub applied: Option<u64>,
    /// Free space on the disk of the data directory, rounded down to MiB; `None` if not reported.
    pub free_bytes: Option<u64>,
    /// Heartbeat and election times; `None` for older builds.
    pub timing: Option<Timing>,
    /// The number and the random id of this start of the controller, and the ids of its recent earlier starts. They
    /// reveal a process on an older copy of the data directory. `None` for builds that do not count starts.
    pub start: Option<Lineage>,
    /// How many votes and pre-votes this start has asked for; 0 for older builds.
    pub vote_requests: u64,
    /// The configured initial members; empty if the controller joins, or has an older build.
    pub initial_members: Vec<InitialMember>,
}

impl PeerRecord {
    pub const fn is_blank(&self) -> bool {
        self.cluster.is_none()
    }

    /// `None` for a build that does not count its starts.
    pub(crate) fn claim(&self) -> Option<Claim> {
        Some(Claim {
            lineage: self.start.clone()?,
            vote_requests: self.vote_requests,
        })
    }

    /// The controller's record for the membership, under this id and without a zone.
    pub fn member(&self, id: ControllerId) -> Member {
        Member {
            id,
            name: self.name.clone(),
            incarnation: self.incarnation,
            peer: self.peer.clone(),
            router: self.router.clone(),
            admin: self.admin.clone(),
            keys: self.keys.clone(),
            zone: None,
        }
    }

    /// The statement of the controller's build, in the form in which the log stores it, but without the start.
    pub fn announcement(&self, controller: ControllerId) -> Announcement {
        Announcement {
            controller,
            incarnation: self.incarnation,
            software_version: self.software_version.clone(),
            level_min: self.level_min,
            level_max: self.level_max,
            protocols: self.protocols,
            start: None,
        }
    }

    /// The announcement in a cluster at this feature level. From [`FeatureLevel::FOUR`] on it includes the start.
    pub fn announcement_at(&self, controller: ControllerId, level: Option<FeatureLevel>) -> Announcement {
        let own_start = self.start.as_ref().map(|lineage| lineage.start);
        let start = if level >= Some(FeatureLevel::FOUR) {
            own_start
        } else {
            None
        };
        Announcement {
            start,
            ..self.announcement(controller)
        }
    }

    pub(crate) fn to_wire(&self) -> IdentifyResponse {
        IdentifyResponse {
            incarnation: self.incarnation.to_bytes().to_vec(),
            id: self.id.map_or(0, ControllerId::get),
            cluster_id: self
                .cluster
                .map_or_else(Vec::new, |(cluster, _)| cluster.to_bytes().to_vec()),
            epoch: self.cluster.map_or(0, |(_, epoch)| epoch.get()),
            name: self.name.as_str().to_owned(),
            peer: encode_endpoints(&self.peer),
            router: encode_endpoints(&self.router),
            admin: encode_endpoints(&self.admin),
            joins: self.joins,
            software_version: self.software_version.clone(),
            level_min: self.level_min.get(),
            level_max: self.level_max.get(),
            protocol_min: self.protocols.min().get(),
            protocol_max: self.protocols.max().get(),
            keys: encode_keys(&self.keys),
            last_log_index: encode_optional(self.last_log),
            applied_index: encode_optional(self.applied),
            free_mib: encode_optional(self.free_bytes.map(|free| free / MIB)),
            timing: self.timing.map(timing_to_wire),
            start: self.start.as_ref().map_or(0, |start| start.start.number),
            boot: self
                .start
                .as_ref()
                .map_or_else(Vec::new, |start| start.start.boot.to_bytes().to_vec()),
            earlier_boots: self.start.as_ref().map_or_else(Vec::new, earlier_boots),
            vote_requests: self.vote_requests,
            initial_members: self.initial_members.iter().map(InitialMember::to_wire).collect(),
        }
    }

    /// The error is the name of the missing or malformed field.
    pub(crate) fn from_wire(wire: IdentifyResponse) -> Result<Self, &'static str> {
        let cluster = if wire.cluster_id.is_empty() {
            None
        } else {
            let cluster = ClusterId::from_slice(&wire.cluster_id).ok_or("cluster id")?;
            let epoch = Epoch::new(wire.epoch).ok_or("cluster id")?;
            Some((cluster, epoch))
        };
        Ok(Self {
            incarnation: Incarnation::from_slice(&wire.incarnation).ok_or("incarnation")?,
            id: ControllerId::new(wire.id),
            cluster,
            name: ControllerName::new(wire.name).map_err(|_| "name")?,
            peer: parse_endpoints(&wire.peer).ok_or("peer address")?,
            router: parse_endpoints(&wire.router).ok_or("router address")?,
            admin: parse_endpoints(&wire.admin).ok_or("admin address")?,
            joins: wire.joins,
            software_version: wire.software_version,
            level_min: FeatureLevel::new(wire.level_min).ok_or("feature level")?,
            level_max: FeatureLevel::new(wire.level_max).ok_or("feature level")?,
            protocols: parse_protocols(wire.protocol_min, wire.protocol_max).ok_or("protocol range")?,
            keys: decode_keys(wire.keys),
            last_log: wire.last_log_index.checked_sub(1),
            applied: wire.applied_index.checked_sub(1),
            free_bytes: wire.free_mib.checked_sub(1).map(|free| free.saturating_mul(MIB)),
            timing: timing_from_wire(wire.timing.as_ref()),
            start: parse_start(wire.start, &wire.boot, &wire.earlier_boots).map_err(|_| "boot id")?,
            vote_requests: wire.vote_requests,
            initial_members: wire
                .initial_members
                .into_iter()
                .map(InitialMember::from_wire)
                .collect::<Option<_>>()
                .ok_or("initial members")?,
        })
    }
}

/// On the wire, 0 means that a number is absent. So a present number is sent as one more.
fn encode_optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

fn parse_endpoints(texts: &[String]) -> Option<Vec<Endpoint>> {
    texts.iter().map(|text| text.parse().ok()).collect()
}

fn parse_protocols(min: u32, max: u32) -> Option<ProtocolRange> {
    ProtocolRange::new(ProtocolVersion::new(min)?, ProtocolVersion::new(max)?)
}

impl InitialMember {
    fn to_wire(&self) -> peer::InitialMember {
        peer::InitialMember {
            id: self.id.get(),
            name: self.name.to_string(),
            peer: self.peer.to_string(),
        }
    }

    fn from_wire(wire: peer::InitialMember) -> Option<Self> {
        Some(Self {
            id: ControllerId::new(wire.id)?,
            name: ControllerName::new(wire.name).ok()?,
            peer: wire.peer.parse().ok()?,
        })
    }
}
