//! Creates the messages that show members and routers to operators.
//!
//! Terms: applied, hold, output in `guide/concepts.md`.

use std::time::Duration;

use crate::list_codec::{held_from_wire, held_to_wire, list_version_from_wire};
use crate::session::LiveSession;
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::membership::{Member, Membership, Role};
use pilothouse_domain::state::RouterRecord;
use pilothouse_domain::timing::millis;
use pilothouse_domain::transfer::Transfer;
use pilothouse_proto::router::ReportedEvent;
use pilothouse_proto::{admin, relay};

/// Whether a member is reachable. Only the leader knows this for certain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The member responds to its leader.
    Up,
    /// The member does not respond to its leader.
    Down,
    /// The member responds to a controller that is not the leader.
    #[default]
    Unknown,
    /// The member does not respond to a controller that is not the leader. Either of them may be cut off, or the member
    /// is down.
    Unreachable,
}

impl MemberState {
    /// The state in a member's status. One that only a newer build knows counts as unknown.
    pub fn of(member: &admin::MemberStatus) -> Self {
        let mut known = [Self::Up, Self::Down, Self::Unreachable].into_iter();
        known.find(|state| state.as_str() == member.state).unwrap_or_default()
    }

    /// Whether the member does not answer the controller that was asked.
    pub const fn is_silent(self) -> bool {
        matches!(self, Self::Down | Self::Unreachable)
    }

    /// Stable code. New ones are added; existing ones never change.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Unknown => "unknown",
            Self::Unreachable => "unreachable",
        }
    }
}

/// The current condition of a member, in addition to its membership record.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MemberHealth {
    pub state: MemberState,
    /// Version of its build; empty if unknown.
    pub software_version: String,
    pub applied_index: u64,
    pub lag_entries: u64,
    /// Time since the last contact with it; `None` if there was none, or if this controller does not know.
    pub last_contact: Option<Duration>,
    /// Number of its sessions with routers.
    pub sessions: u64,
    /// Progress of the snapshot that it is receiving; `None` if it receives none.
    pub transfer: Option<Transfer>,
    /// Whether an operator has taken it out of service for maintenance.
    pub drained: bool,
    /// The lasting problems that it reports.
    pub conditions: Vec<ReportedEvent>,
}

/// A member in the status of the cluster. The caller fills in `services` and `awaits_promotion`.
pub fn member(member: &Member, role: Role, health: MemberHealth) -> admin::MemberStatus {
    let texts = |endpoints: &[Endpoint]| endpoints.iter().map(ToString::to_string).collect();
    admin::MemberStatus {
        id: member.id.get(),
        name: member.name.to_string(),
        role: role.to_string(),
        state: health.state.as_str().to_owned(),
        software_version: health.software_version,
        applied_index: health.applied_index,
        lag_entries: health.lag_entries,
        last_contact_ms: health.last_contact.map(millis),
        peer: texts(&member.peer),
        router: texts(&member.router),
        admin: texts(&member.admin),
        sessions: health.sessions,
        zone: member.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        drained: health.drained,
        conditions: health.conditions,
        services: Vec::new(),
        awaits_promotion: false,
        transfer: health.transfer.map(|transfer| admin::Transfer {
            received_bytes: transfer.received_bytes,
            total_bytes: transfer.total_bytes,
            bytes_per_second: transfer.bytes_per_second,
        }),
    }
}

pub fn voter_sets(membership: &Membership) -> Vec<admin::VoterSet> {
    let ids = |set: &std::collections::BTreeSet<pilothouse_domain::ids::ControllerId>| admin::VoterSet {
        ids: set.iter().map(|id| id.get()).collect(),
    };
    membership.voter_sets().iter().map(ids).collect()
}

/// Describes a session for another controller. `alike`, `forwarding` and `drained` depend on that controller's request,
/// and `lacks_record` on the replicated state, so they are left empty here.
pub fn live_session(live: &LiveSession) -> relay::LiveSession {
    let facts = live.facts();
    relay::LiveSession {
        router_id: live.router.to_string(),
        protocol: live.protocol.get(),
        held: facts.held.map(held_to_wire),
        last_heard_ms: millis(facts.heard.elapsed()),
        software_version: live.software_version.clone(),
        source: facts.source,
        reached_controllers: facts.reached,
        last_refusal: facts.last_refusal,
        signers: facts.signers,
        outputs: facts.outputs,
        conditions: facts.conditions,
        zone: facts.zone.map(|zone| zone.to_string()).unwrap_or_default(),
        alike: Vec::new(),
        forwarding: None,
        drained: None,
        boot_id: Vec::new(),
        lacks_record: false,
    }
}

/// Whether an output of the session's router may use the addresses of an outdated list. `current` says whether a list
/// is new enough. The result is false for a router that reports no outputs.
pub fn uses_older(session: &relay::LiveSession, current: impl Fn(&HeldVersion) -> bool) -> bool {
    let Some(outputs) = &session.outputs else { return false };
    let Some(held) = session.held.as_ref().and_then(held_from_wire).filter(current) else {
        return true;
    };
    // `followed` is like `applied`, but leaves out failing outputs that use no address.
    let mut reported = outputs.applied.iter().chain(&outputs.followed);
    !reported.any(|version| list_version_from_wire(version) == Some(held.version))
}

/// A router in the list of routers. `record` is its registration if there is one, and `sessions` has its sessions, each
/// with the id of its controller. `current` says whether a list is the current one. The caller fills in `certificate`,
/// `labels`, `silent_ms`, `silence_is_capped`, `watches` and `forget_after_ms`.
pub fn router(
    id: &str,
    record: Option<&RouterRecord<'_>>,
    sessions: &[(u64, relay::LiveSession)],
    current: impl Fn(&HeldVersion) -> bool,
    banned: bool,
) -> admin::RouterStatus {
    let latest = sessions
        .iter()
        .map(|(_, session)| session)
        .min_by_key(|session| session.last_heard_ms);
    let held = latest
        .and_then(|session| session.held.as_ref())
        .and_then(held_from_wire);
    let registered_version = || {
        record
            .map(|record| record.software_version.to_owned())
            .unwrap_or_default()
    };
    let refusal = sessions
        .iter()
        .map(|(_, session)| &session.last_refusal)
        .find(|refusal| !refusal.is_empty());
    let outputs = latest.and_then(|session| session.outputs.as_ref());
    // The outer option says whether the router has outputs, and the inner one whether they have applied a list.
    let applied = outputs.map(|outputs| outputs.applied.as_ref().and_then(list_version_from_wire));
    let is_applied = applied.is_none_or(|applied| applied == held.map(|held| held.version));
    let forwarding = sessions.iter().find_map(|(_, session)| session.forwarding.as_ref());
    admin::RouterStatus {
        uses_older: latest.is_some_and(|session| uses_older(session, &current)),
        forwarding: forwarding.map(|report| report.addresses.clone()).unwrap_or_default(),
        id: id.to_string(),
        software_version: latest.map_or_else(registered_version, |session| session.software_version.clone()),
        protocol: latest.map_or(0, |session| session.protocol),
        held: held.map(|held| held.version.to_string()).unwrap_or_default(),
        current: held.as_ref().is_some_and(current) && is_applied,
        applied: applied.map(|applied| applied.map(|version| version.to_string()).unwrap_or_default()),
        conditions: latest.map(|session| session.conditions.clone()).unwrap_or_default(),
        controllers: sessions.iter().map(|(controller, _)| *controller).collect(),
        last_heard_ms: latest.map(|session| session.last_heard_ms),
        silent_ms: None,
        silence_is_capped: false,
        labels: Default::default(),
        registered_ms: record.map_or(0, |record| record.history.registered_ms),
        updated_ms: record.map_or(0, |record| record.history.updated_ms),
        source: latest.map(|session| session.source.clone()).unwrap_or_default(),
        reached_controllers: latest
            .map(|session| session.reached_controllers.clone())
            .unwrap_or_default(),
        last_refusal: refusal.cloned().unwrap_or_default(),
        registered: record.is_some(),
        banned,
        certificate: None,
        watches: Vec::new(),
        session_without_record: sessions.iter().any(|(_, session)| session.lacks_record),
        forget_after_ms: None,
        zone: latest.map(|session| session.zone.clone()).unwrap_or_default(),
        rank: held
            .and_then(|held| held.rank)
            .map(|rank| rank.to_string())
            .unwrap_or_default(),
        signers: latest.map(|session| session.signers.clone()).unwrap_or_default(),
    }
}
