//! A snapshot of a router's state, for its HTTP API, for programs that embed it and for its heartbeats.
//!
//! Terms: hold, output in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::candidates::Tier;
use crate::list_store::ReserveController;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::{ControllerList, ListVersion};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId, RouterId};

pub use pilothouse_balancer_forwarder::reports::AddressStatus;

/// Origin of the list in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, strum::IntoStaticStr, strum::VariantArray)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Source {
    /// The newest saved list, or one adopted since the start.
    Newest,
    /// The previous saved list, because the newest one was unusable.
    Previous,
    /// No list is held; the router knows only the configured seeds.
    Seeds,
}

impl Source {
    /// Stable name, in metrics and heartbeats.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// State of a router at one moment. It is also the response of `/api/v1/status`.
#[derive(Debug, Clone, Serialize)]
pub struct AgentStatus {
    /// The router that the status describes.
    pub router: RouterId,
    /// Version of the router's build.
    pub software_version: &'static str,
    /// Origin of the list in use.
    pub source: Source,
    /// The list in use; `None` before the first one.
    pub held: Option<HeldStatus>,
    /// Whether the list in use is saved on disk.
    pub saved: bool,
    /// The router's cluster; `None` before the first list, unless it is configured.
    pub cluster: Option<ClusterId>,
    /// The router rejects lists older than this version.
    pub floor: Option<ListVersion>,
    /// Open and connecting sessions, the active one first.
    pub sessions: Vec<SessionStatus>,
    /// Why each controller address was of no use at its latest attempt, or is of no use in its open session. Bounded.
    pub failures: BTreeMap<String, String>,
    /// The configured number of sessions. A list with fewer controllers allows fewer.
    pub sessions_wanted: usize,
    /// Outcomes of the lists that controllers offered since the start.
    pub offers: OfferCounts,
    /// Former controllers to fall back to; the newest last.
    pub reserve: Vec<ReserveController>,
    /// Number of hints. These are the plain addresses that controllers of protocol 1 send instead of a signed list.
    pub hints: usize,
    /// Whether the cluster has acknowledged the router's registration since the start, and has not banned it since.
    pub registered: bool,
    /// The configured outputs.
    pub outputs: Vec<OutputStatus>,
}

/// One output: a forwarder, a template, the JSON file, or the command `on_change`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OutputStatus {
    /// Its key in the table `[output]`.
    pub output: &'static str,
    /// Its file, or its service and address; empty for `on_change`.
    pub target: String,
    /// Version of the list that it uses, as `EPOCH.INDEX`; `None` if it has applied none since the start.
    pub applied: Option<String>,
    /// Why its last attempt failed.
    pub error: Option<String>,
    /// The servers of a forwarder, which it updates about once a second; empty for other outputs.
    pub addresses: Vec<AddressStatus>,
}

impl OutputStatus {
    /// Its target with its error, or with the fact that it has applied nothing yet.
    pub(crate) fn problem(&self) -> String {
        let error = self.error.as_deref().unwrap_or("no list is applied yet");
        if self.target.is_empty() {
            error.to_owned()
        } else {
            format!("{}: {error}", self.target)
        }
    }
}

/// Identity of the list in use, without the controllers' addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HeldStatus {
    /// The cluster that published the list.
    pub cluster: ClusterId,
    /// Version, for comparisons.
    pub version: ListVersion,
    /// Version as `EPOCH.INDEX`, as in logs.
    pub version_text: String,
    /// First bytes of the list's digest, in hexadecimal, as in logs.
    pub digest: String,
    /// Ids of the listed controllers.
    pub controllers: Vec<ControllerId>,
    /// What the signatures of the list are worth.
    pub rank: Rank,
    /// Controllers whose signatures were verified.
    pub signers: Vec<ControllerId>,
}

impl HeldStatus {
    /// Summarizes a held list.
    pub fn of(held: &HeldList) -> Self {
        let list: &ControllerList = &held.list;
        Self {
            cluster: list.identity().cluster,
            version: list.version(),
            version_text: list.version().to_string(),
            digest: held.digest.to_string(),
            controllers: list.controllers().iter().map(|controller| controller.id).collect(),
            rank: held.rank,
            signers: held.signers.iter().copied().collect(),
        }
    }
}

/// Outcomes of the offered lists since the start of the process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct OfferCounts {
    /// Offers that replaced the held list.
    pub adopted: u64,
    /// Protocol 1 offers that added addresses.
    pub merged: u64,
    /// Offers equal to the held list.
    pub unchanged: u64,
    /// Refused offers, by reason.
    pub refused: BTreeMap<&'static str, u64>,
}

/// A session with a controller, or an attempt to open one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SessionStatus {
    /// Address of the controller.
    pub endpoint: Endpoint,
    /// Id of the controller; while connecting, the id that the router expects there. It is `None` if the id is unknown,
    /// as at a seed that has not responded yet. A controller of protocol 1 may name none.
    pub controller: Option<ControllerId>,
    /// Whether the controller belongs to another cluster. Such a session is useless and ends soon.
    pub foreign: bool,
    /// How the router knows the address.
    pub known_from: Tier,
    /// Progress of the session.
    pub state: SessionState,
}

/// Progress of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionState {
    /// The oldest open session.
    Active,
    /// Open as well, ready to take over when the active session ends.
    Warm,
    /// Connecting, waiting for the controller's welcome, or examining the first messages after it.
    Connecting,
}

/// Most addresses whose latest error is kept.
const FAILURES_MAX: usize = 16;

impl AgentStatus {
    /// Records why an attempt at this address has failed, or what is wrong with the session there.
    pub(crate) fn failed(&mut self, at: &Endpoint, why: String) {
        let at = at.to_string();
        if self.failures.len() >= FAILURES_MAX && !self.failures.contains_key(&at) {
            self.failures.pop_first();
        }
        self.failures.insert(at, why);
    }

    /// Status of a router before it has read its data directory.
    pub fn blank(router: RouterId) -> Self {
        Self {
            router,
            software_version: crate::SOFTWARE_VERSION,
            source: Source::Seeds,
            held: None,
            saved: true,
            cluster: None,
            floor: None,
            sessions: Vec::new(),
            failures: BTreeMap::new(),
            sessions_wanted: 1,
            offers: OfferCounts::default(),
            reserve: Vec::new(),
            hints: 0,
            registered: false,
            outputs: Vec::new(),
        }
    }

    /// Controllers with an open session.
    pub fn reached(&self) -> impl Iterator<Item = ControllerId> {
        let open = |session: &&SessionStatus| session.state != SessionState::Connecting;
        self.sessions
            .iter()
            .filter(open)
            .filter_map(|session| session.controller)
    }
}
