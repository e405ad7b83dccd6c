//! What a router reports when an operator runs `pilothouse routers show ID --live`: the controllers that it would try,
//! in their order, and where the names of faulty servers lead.

use super::Context;
use crate::candidates::Circumstances;
use crate::reporting::status::{AgentStatus, SessionState};
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::router::{Candidate, Diagnosis};
use pilothouse_rpc::session::{DIAGNOSED_CANDIDATES_MAX, DIAGNOSED_SERVERS_MAX};

pub(super) fn diagnosis(context: &Context) -> Diagnosis {
    let status = context.telemetry.status().borrow().clone();
    Diagnosis {
        candidates: candidates(context, &status),
        resolutions: resolutions(&status).take(DIAGNOSED_SERVERS_MAX).collect(),
    }
}

fn candidates(context: &Context, status: &AgentStatus) -> Vec<Candidate> {
    // A search for a new session skips the controllers that sessions use, and breaks ties at random. This list must do
    // neither, so it names no sessions, and its random numbers are 0.
    let circumstances = Circumstances {
        failures: context.registry.circumstances().failures,
        near: context.near(),
        ..Circumstances::default()
    };
    let known = context.known().candidates(&circumstances, || 0);
    let mut candidates = Vec::new();
    for candidate in known.into_iter().take(DIAGNOSED_CANDIDATES_MAX) {
        let endpoint = candidate.endpoint.to_string();
        let connected = status
            .sessions
            .iter()
            .any(|session| session.state != SessionState::Connecting && session.endpoint == candidate.endpoint);
        candidates.push(Candidate {
            controller: candidate.controller.map_or(0, ControllerId::get),
            known_from: candidate.tier.to_string(),
            connected,
            failure: status.failures.get(&endpoint).cloned().unwrap_or_default(),
            endpoint,
        });
    }
    candidates
}

/// Each server for which a forwarder reports where its host name leads, with that text. Forwarders do so for faulty
/// servers.
fn resolutions(status: &AgentStatus) -> impl Iterator<Item = (String, String)> {
    let servers = status.outputs.iter().flat_map(|output| &output.addresses);
    servers.filter_map(|server| Some((server.address.to_string(), server.resolution.clone()?)))
}
