//! What a router reports when an operator runs `pilothouse routers show ID --live`.

use super::Context;
use crate::candidates::Circumstances;
use crate::reporting::status::SessionState;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::router::{Candidate, Diagnosis};
use pilothouse_rpc::session::{DIAGNOSED_CANDIDATES_MAX, DIAGNOSED_SERVERS_MAX};

pub(super) fn diagnosis(context: &Context) -> Diagnosis {
    let status = context.telemetry.status().borrow().clone();
    let failures = context.registry.circumstances().failures;
    let now = Circumstances {
        failures,
        near: context.near(),
        ..Circumstances::default()
    };
    let known = context.known().candidates(&now, || 0);
    let open = || {
        status
            .sessions
            .iter()
            .filter(|session| session.state != SessionState::Connecting)
    };
    let candidates = known
        .into_iter()
        .take(DIAGNOSED_CANDIDATES_MAX)
        .map(|candidate| Candidate {
            endpoint: candidate.endpoint.to_string(),
            controller: candidate.controller.map_or(0, ControllerId::get),
            known_from: candidate.tier.to_string(),
            connected: open().any(|session| session.endpoint == candidate.endpoint),
            failure: status
                .failures
                .get(&candidate.endpoint.to_string())
                .cloned()
                .unwrap_or_default(),
        });
    let servers = status.outputs.iter().flat_map(|output| &output.addresses);
    let resolutions = servers.filter_map(|server| Some((server.address.to_string(), server.resolution.clone()?)));
    Diagnosis {
        candidates: candidates.collect(),
        resolutions: resolutions.take(DIAGNOSED_SERVERS_MAX).collect(),
    }
}
