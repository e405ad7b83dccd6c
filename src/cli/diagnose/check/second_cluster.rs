//! Looks for a second cluster with the same id at the operator's own endpoints. The cluster that answers `check` may be
//! the younger one, from a second use of a restore's invitation, and then knows none of the other's members.

use std::time::Duration;

use futures::future::join_all;

use pilothouse_console::flags::Reach;
use pilothouse_console::reach::endpoints;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Kind;
use pilothouse_ops::events::Severity;
use pilothouse_proto::admin::{InspectRequest, Inspection, StatusResponse};
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::Security;

/// Most of these addresses belong to replaced hosts, which must not hold the check up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn look(status: &StatusResponse, reach: &Reach, security: &Security, findings: &mut Findings) {
    let listed = Vec::from_iter(status.members.iter().flat_map(|member| &member.admin));
    let mut unlisted = endpoints(reach).unwrap_or_default();
    unlisted.retain(|endpoint| !listed.contains(&&endpoint.to_string()));
    let responses = join_all(unlisted.iter().map(|endpoint| inspect(endpoint, security))).await;
    for (endpoint, response) in unlisted.iter().zip(responses) {
        let Some(other) = response.filter(|other| runs_apart(other, status)) else {
            continue;
        };
        findings.push(
            Severity::Error,
            Kind::EpochsDiffer.as_str(),
            &format!(
                "controller {} at {endpoint} belongs to a second cluster with this cluster's id",
                other.id
            ),
            "see \"Two clusters run at once\" in `pilothouse help recovery`",
        );
    }
}

async fn inspect(endpoint: &Endpoint, security: &Security) -> Option<Inspection> {
    let asking = async {
        let mut client = AdminClient::connect(std::slice::from_ref(endpoint), None, security.clone()).await?;
        client.inspect(InspectRequest::default()).await
    };
    tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()?.ok()
}

/// A controller that has only just joined is unknown to `status` too, but has the same leader.
fn runs_apart(other: &Inspection, status: &StatusResponse) -> bool {
    let has_same_id = other.cluster.parse().ok() == ClusterId::from_slice(&status.cluster_id);
    let is_unknown = !status.used_ids.is_empty() && !status.used_ids.contains(&other.id);
    has_same_id && is_unknown && !other.list.is_empty() && status.leader != 0 && other.leader != status.leader
}
