//! The observed state of a demo as plain values: the cluster as its controllers report it, and each router as it
//! reports itself. Pure functions compare and check these values.
//!
//! The types that end in `Self` are parts of a router's own report, the JSON of its `/api/v1/status`.
//!
//! Terms: hold, session in `guide/concepts.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use pilothouse_proto::admin::{MemberStatus, RouterStatus, StatusResponse};

/// The status of all routers, by name.
pub(crate) type Routers = BTreeMap<String, RouterSelf>;

/// The cluster, as the admin service reports it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterView {
    pub(crate) leader: Option<u64>,
    /// The version of the committed list, as `EPOCH.INDEX`.
    pub(crate) list: Option<String>,
    /// Number of controllers that may fail.
    pub(crate) tolerance: u32,
    pub(crate) members: BTreeMap<u64, MemberView>,
    /// Ids of the members whose state the responding controller does not know, because it is not the leader.
    pub(crate) unknown: BTreeSet<u64>,
    /// Whether the set of voters is changing (Raft's joint consensus).
    pub(crate) joint: bool,
    /// What the controllers know about each router, by its id.
    pub(crate) routers: BTreeMap<String, RouterStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberView {
    pub(crate) name: String,
    pub(crate) voter: bool,
    pub(crate) up: bool,
    /// Software version; empty if unknown.
    pub(crate) version: String,
}

impl MemberView {
    fn of(member: MemberStatus) -> Self {
        Self {
            name: member.name,
            voter: member.role == "voter",
            up: member.state == "up",
            version: member.software_version,
        }
    }
}

impl ClusterView {
    pub(crate) fn new(status: StatusResponse, routers: Vec<RouterStatus>) -> Self {
        Self {
            leader: Some(status.leader).filter(|id| *id != 0),
            list: (status.list_index != 0).then(|| format!("{}.{}", status.epoch, status.list_index)),
            tolerance: status.failure_tolerance,
            unknown: status
                .members
                .iter()
                .filter(|member| member.state == "unknown")
                .map(|member| member.id)
                .collect(),
            members: status
                .members
                .into_iter()
                .map(|member| (member.id, MemberView::of(member)))
                .collect(),
            joint: status.voter_sets.len() > 1,
            routers: routers.into_iter().map(|router| (router.id.clone(), router)).collect(),
        }
    }

    /// Gives each unknown member the value of `up` that it had in `before`. A member that is new counts as up.
    pub(crate) fn completed_by(mut self, before: &Self) -> Self {
        for (id, member) in self.members.iter_mut().filter(|(id, _)| self.unknown.contains(id)) {
            member.up = before.members.get(id).is_none_or(|before| before.up);
        }
        self
    }

    /// Whether there is a leader, and at least `routers` routers are registered, hold the committed list, and have two
    /// sessions. One session is enough if `controllers` is 1.
    pub(crate) fn has_started(&self, controllers: u16, routers: u16) -> bool {
        let sessions = usize::from(controllers.min(2));
        let is_settled = |router: &&RouterStatus| {
            router.registered && self.list.as_ref() == Some(&router.held) && router.controllers.len() >= sessions
        };
        self.leader.is_some() && self.routers.values().filter(is_settled).count() >= routers.into()
    }

    pub(crate) fn voters(&self) -> usize {
        self.members.values().filter(|member| member.voter).count()
    }

    pub(crate) fn name(&self, id: u64) -> String {
        self.members
            .get(&id)
            .map_or_else(|| format!("controller {id}"), |member| member.name.clone())
    }
}

/// A router, as its own HTTP API reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct RouterSelf {
    /// Source of the list in use: `newest` or `previous` for one of its saved lists, or `seeds` for the addresses in
    /// its configuration.
    pub(crate) source: String,
    pub(crate) held: Option<HeldSelf>,
    pub(crate) sessions: Vec<SessionSelf>,
    /// Counts of offered lists since its start.
    pub(crate) offers: Offers,
}

/// A list, as a router reports it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct HeldSelf {
    /// Version, as `EPOCH.INDEX`.
    pub(crate) version_text: String,
    pub(crate) controllers: BTreeSet<u64>,
}

/// A session, as a router reports it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct SessionSelf {
    /// Id of the controller; `None` before it has responded.
    pub(crate) controller: Option<u64>,
    /// `active` for the oldest open session, `warm` for a further open session, or `connecting`.
    pub(crate) state: String,
}

/// Numbers of offered lists by result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Offers {
    pub(crate) adopted: u64,
    /// Lists of protocol 1 from which the router took further addresses, while it kept its own list.
    pub(crate) merged: u64,
    pub(crate) unchanged: u64,
    /// Refused lists by reason.
    pub(crate) refused: BTreeMap<String, u64>,
}

impl Offers {
    pub(crate) fn offered(&self) -> u64 {
        self.adopted + self.merged + self.unchanged + self.refused()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.values().sum()
    }

    pub(crate) fn plus(mut self, other: &Self) -> Self {
        self.adopted += other.adopted;
        self.merged += other.merged;
        self.unchanged += other.unchanged;
        for (reason, count) in &other.refused {
            *self.refused.entry(reason.clone()).or_default() += count;
        }
        self
    }
}

impl RouterSelf {
    /// Version of the list in use; empty if it holds none.
    pub(crate) fn version(&self) -> &str {
        self.held.as_ref().map_or("", |held| &held.version_text)
    }

    /// Controllers that it has open sessions with.
    pub(crate) fn reached(&self) -> BTreeSet<u64> {
        let open = self.sessions.iter().filter(|session| session.state != "connecting");
        open.filter_map(|session| session.controller).collect()
    }
}
