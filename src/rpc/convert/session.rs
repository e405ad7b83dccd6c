//! Converts the messages of a router's session.
//!
//! This file is the controller's side of a session. The router begins with `Hello`, and gets `Welcome` or `Refused`.
//! Then both sides send heartbeats, and the controller may end the session with `Goodbye`. A `Kind` is one message from
//! the controller.
//!
//! Terms: session in `guide/concepts.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{InvalidRequest, registration};
use crate::errors::{BadHello, NotServing};
use crate::list_codec::{digest_to_wire, held_from_wire, list_version_to_wire};
use crate::session::{
    DIAGNOSED_CANDIDATES_MAX, DIAGNOSED_SERVERS_MAX, Facts, Farewell, LiveSession, REACHED_MAX, TEXT_CHARS_MAX,
};
use crate::session::{LeaderView, ServingInfo};
use crate::status::{not_serving_hint, not_serving_reason};
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::controller_list::{Digest, ListVersion};
use pilothouse_domain::ids::{BootId, RouterId};
use pilothouse_domain::negotiation::{Incompatible, NegotiatedTerms, ProtocolRange, ProtocolSupport};
use pilothouse_domain::session_pacing;
use pilothouse_domain::text::excerpt;
use pilothouse_domain::timing;
use pilothouse_proto::router as wire;
use pilothouse_proto::router::controller_message::Kind;

/// Delay before a router may try again, if the reason for its rejection ends by itself.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Delay before a banned router may try again. An operator must lift the ban first.
const BANNED_RETRY_AFTER: Duration = Duration::from_secs(5);
const CAPABILITIES_MAX: usize = 64;
const CAPABILITY_BYTES_MAX: usize = 64;

/// The validated first message of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    pub router: RouterId,
    /// Id of the current start of the router's process; `None` for routers of protocol 1, which do not state it.
    pub boot: Option<BootId>,
    pub software_version: String,
    /// The protocol versions and capabilities that the router supports, and the capabilities that it requires.
    pub support: ProtocolSupport,
    /// The list that the router holds; `None` if it states no valid one.
    pub held: Option<HeldVersion>,
}

/// Validates the first message of a session. A router that states no protocol version uses protocol 1.
pub fn opening(hello: wire::Hello) -> Result<Opening, InvalidRequest> {
    Ok(Opening {
        router: RouterId::new(hello.router_id)?,
        boot: BootId::from_slice(&hello.boot_id),
        software_version: excerpt(&hello.software_version, TEXT_CHARS_MAX),
        support: ProtocolSupport {
            protocols: registration::protocols(hello.protocol_min, hello.protocol_max)?,
            capabilities: hello
                .capabilities
                .into_iter()
                .take(CAPABILITIES_MAX)
                .collect::<BTreeSet<_>>(),
            needs: needs(hello.required_capabilities)?,
        },
        held: hello.held.as_ref().and_then(held_from_wire),
    })
}

/// Too many requirements are an error, because ignoring some of them would accept a router that cannot work here.
fn needs(names: Vec<String>) -> Result<BTreeSet<String>, InvalidRequest> {
    if names.len() > CAPABILITIES_MAX || names.iter().any(|name| name.len() > CAPABILITY_BYTES_MAX) {
        return Err(InvalidRequest::Capabilities);
    }
    Ok(names.into_iter().collect())
}

pub fn welcome(info: &ServingInfo, agreed: &NegotiatedTerms, leader: LeaderView, intervals: SessionIntervals) -> Kind {
    Kind::Welcome(wire::Welcome {
        protocol: agreed.protocol.get(),
        capabilities: agreed.capabilities.iter().cloned().collect(),
        cluster_id: info.cluster.to_bytes().to_vec(),
        controller_id: info.me.get(),
        leader_hint: leader.leader.map_or(0, pilothouse_domain::ids::ControllerId::get),
        heartbeat_ms: wire_ms(intervals.heartbeat),
        reconnect_spread_ms: wire_ms(intervals.reconnect_spread),
    })
}

/// Rejects a session because the router and the cluster are incompatible. `served` is the cluster's range of protocol
/// versions.
pub fn incompatible(why: &Incompatible, served: ProtocolRange) -> Kind {
    let refused = refused(why.code(), why.to_string(), why.hint(), Some(served));
    Kind::Refused(match why {
        Incompatible::Protocol { theirs, .. } => wire::Refused {
            offered_min: theirs.min().get(),
            offered_max: theirs.max().get(),
            ..refused
        },
        Incompatible::Capability { missing, ours } => wire::Refused {
            missing_capabilities: missing.iter().cloned().collect(),
            capabilities: ours.iter().cloned().collect(),
            ..refused
        },
    })
}

/// Rejects a session because of an invalid first message.
pub fn invalid(why: &str, hint: &str) -> Kind {
    Kind::Refused(refused(BadHello::Invalid.into(), why.to_owned(), hint, None))
}

/// Rejects a session because the first message did not arrive in time.
pub fn hello_missing(waited: Duration) -> Kind {
    let message = format!("no hello arrived within {} s", waited.as_secs());
    Kind::Refused(refused(
        BadHello::NoHello.into(),
        message,
        "send Hello as the first message of a session",
        None,
    ))
}

/// Rejects a session because the controller does not serve the router now.
pub fn not_serving(why: NotServing) -> Kind {
    let mut refused = refused(not_serving_reason(why), why.to_string(), not_serving_hint(why), None);
    refused.retry_after_ms = wire_ms(match why {
        NotServing::Banned => BANNED_RETRY_AFTER,
        NotServing::TooOften { retry_after_ms } => Duration::from_millis(retry_after_ms),
        _ => RETRY_AFTER,
    });
    Kind::Refused(refused)
}

/// `ours` is the range of protocol versions that the refusal states; `None` stands for the range of this build.
fn refused(reason: &str, message: String, hint: &str, ours: Option<ProtocolRange>) -> wire::Refused {
    let ours = ours.unwrap_or(ProtocolRange::SUPPORTED);
    wire::Refused {
        reason: reason.to_owned(),
        message,
        hint: hint.to_owned(),
        supported_min: ours.min().get(),
        supported_max: ours.max().get(),
        ..wire::Refused::default()
    }
}

pub fn goodbye(farewell: Farewell) -> Kind {
    let (reason, hint, retry_after) = match farewell {
        Farewell::Superseded => (
            "superseded",
            "if this repeats, two routers use one id: give each its own",
            Duration::ZERO,
        ),
        Farewell::Draining { .. } => ("draining", "this controller is stopping: use another one", RETRY_AFTER),
        Farewell::Move { .. } => (
            "draining",
            "an operator moves this session, or has forgotten this router: open a new session",
            RETRY_AFTER,
        ),
        Farewell::NotMember => (
            "not_member",
            "this controller was removed: use another one",
            Duration::ZERO,
        ),
        Farewell::Banned => ("banned", not_serving_hint(NotServing::Banned), BANNED_RETRY_AFTER),
    };
    let move_to = if let Farewell::Move { to: Some(to), .. } = farewell {
        to.get()
    } else {
        0
    };
    Kind::Goodbye(wire::Goodbye {
        move_to,
        reason: reason.to_owned(),
        hint: hint.to_owned(),
        retry_after_ms: wire_ms(retry_after),
    })
}

/// Capability of routers that support changes of the heartbeat interval during a session.
pub const PACED: &str = "paced";

/// Intervals that depend on the number of sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionIntervals {
    /// Time between two heartbeats of each side.
    pub heartbeat: Duration,
    /// Period over which routers spread their reconnects after they all lost this controller at once.
    pub reconnect_spread: Duration,
}

impl SessionIntervals {
    /// The intervals for this number of sessions. The heartbeat interval is at least `least`.
    pub fn of(sessions: usize, least: Duration) -> Self {
        // With few sessions `least` applies, even if it is shorter than `HEARTBEAT_MS_MIN`.
        let heartbeat = match session_pacing::heartbeat_ms(sessions) {
            session_pacing::HEARTBEAT_MS_MIN => least,
            slower => least.max(Duration::from_millis(slower.into())),
        };
        Self {
            heartbeat,
            reconnect_spread: Duration::from_millis(session_pacing::reconnect_spread_ms(sessions).into()),
        }
    }

    /// The intervals to announce in the answer to a heartbeat at `now`. The heartbeat interval may become a little
    /// shorter, so that the heartbeats of many routers arrive together: see [`session_pacing::aligned_heartbeat_ms`].
    #[must_use]
    pub fn aligned(self, now: Duration) -> Self {
        let heartbeat_ms = session_pacing::aligned_heartbeat_ms(wire_ms(self.heartbeat), timing::millis(now));
        Self {
            heartbeat: Duration::from_millis(heartbeat_ms.into()),
            ..self
        }
    }
}

/// Creates a controller's heartbeat. `digest` is that of the published list in the session's encoding, and lets the
/// router notice a lost update. `committed` is the version of the newest list that this controller has applied, even if
/// it is not published yet. `diagnose` asks the router which controllers it knows and reaches.
pub fn heartbeat(
    digest: Option<Digest>,
    leader: LeaderView,
    committed: Option<ListVersion>,
    intervals: SessionIntervals,
    diagnose: bool,
) -> Kind {
    Kind::Heartbeat(wire::ControllerHeartbeat {
        diagnose,
        // The caller adds the upkeep, which tells the router when to renew its certificates.
        upkeep: None,
        digest: digest.map(digest_to_wire),
        leader_contact_age_ms: leader.contact_age.map_or(u64::MAX, timing::millis),
        leader_hint: leader.leader.map_or(0, pilothouse_domain::ids::ControllerId::get),
        committed: committed.map(list_version_to_wire),
        heartbeat_ms: wire_ms(intervals.heartbeat),
        reconnect_spread_ms: wire_ms(intervals.reconnect_spread),
    })
}

/// Stores what a router's heartbeat says about its list, its outputs and the controllers that it reaches, and notes
/// that the router was heard. A diagnosis goes to the operator who waits for it. The caller handles the heartbeat's
/// other fields.
pub fn record_heartbeat(live: &LiveSession, heartbeat: wire::RouterHeartbeat) {
    if let Some(diagnosis) = heartbeat.diagnosis {
        live.diagnosed(bounded(diagnosis));
    }
    let held = heartbeat.held.as_ref().and_then(held_from_wire);
    let versioned = live.protocol.has_versioned_lists();
    live.hear(|facts: &mut Facts| {
        // A missing version means that the router holds no list, except for routers of protocol 1, which never state
        // one.
        if versioned || held.is_some() {
            facts.held = held;
        }
        facts.source = excerpt(&heartbeat.source, TEXT_CHARS_MAX);
        facts.reached = heartbeat.reached_controllers.into_iter().take(REACHED_MAX).collect();
        facts.reaches_no_other = heartbeat.reaches_no_other;
        facts.signers = heartbeat.signers.into_iter().take(REACHED_MAX).collect();
        facts.outputs = heartbeat.outputs.map(super::services::bounded);
    });
}

fn wire_ms(duration: Duration) -> u32 {
    u32::try_from(timing::millis(duration)).unwrap_or(u32::MAX)
}

/// Cuts a diagnosis to its limits. A session keeps its last diagnosis, so a router must not decide its size.
fn bounded(mut diagnosis: wire::Diagnosis) -> wire::Diagnosis {
    diagnosis.candidates.truncate(DIAGNOSED_CANDIDATES_MAX);
    diagnosis.candidates.shrink_to_fit();
    for candidate in &mut diagnosis.candidates {
        for text in [
            &mut candidate.endpoint,
            &mut candidate.known_from,
            &mut candidate.failure,
        ] {
            *text = excerpt(text, TEXT_CHARS_MAX);
        }
    }
    let resolutions = diagnosis.resolutions.iter().take(DIAGNOSED_SERVERS_MAX);
    diagnosis.resolutions = resolutions
        .map(|(server, text)| (excerpt(server, TEXT_CHARS_MAX), excerpt(text, TEXT_CHARS_MAX)))
        .collect();
    diagnosis
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diagnosis_keeps_few_and_short_resolutions() {
        let sent = wire::Diagnosis {
            resolutions: (0..99).map(|port| (format!("db:{port}"), "x".repeat(9_000))).collect(),
            ..wire::Diagnosis::default()
        };
        let kept = bounded(sent).resolutions;
        assert_eq!(kept.len(), DIAGNOSED_SERVERS_MAX);
        assert!(kept.values().all(|text| text.matches('x').count() <= TEXT_CHARS_MAX));
    }
}
