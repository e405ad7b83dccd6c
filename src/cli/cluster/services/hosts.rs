//! Matches stored addresses with the hosts of controllers.

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::services::Address;
use pilothouse_proto::admin::{MemberStatus, StatusResponse};

/// The hosts that a member advertises: to routers, to peers and to operators.
pub(super) fn hosts(member: &MemberStatus) -> [Vec<String>; 3] {
    [&member.router, &member.peer, &member.admin].map(|all| {
        all.iter()
            .flat_map(|at| at.parse::<Endpoint>())
            .map(|at| at.host().to_owned())
            .collect()
    })
}

/// The stored addresses on a host that only this member advertises.
pub(crate) fn stored_on(cluster: &StatusResponse, id: u64) -> Vec<Address> {
    let all = cluster.definitions.iter().flat_map(|definition| &definition.addresses);
    let mut own: Vec<Address> = all.flat_map(|address| address.parse()).collect();
    own.retain(|address| {
        let host = address.endpoint().host().to_owned();
        cluster
            .members
            .iter()
            .filter(|member| hosts(member).concat().contains(&host))
            .map(|member| member.id)
            .eq([id])
    });
    own.sort();
    own.dedup();
    own
}
