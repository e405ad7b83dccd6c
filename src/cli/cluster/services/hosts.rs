//! Matches stored addresses with the hosts of controllers.
//!
//! A stored address is a server of a service that `cluster services set` has defined. Its definition names no
//! controller, so the server is matched by its host with the addresses that the controllers advertise.

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::services::Address;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::{MemberStatus, StatusResponse};

/// The hosts that a member advertises: to routers, to peers and to operators.
pub(crate) fn hosts(member: &MemberStatus) -> [Vec<String>; 3] {
    [&member.router, &member.peer, &member.admin].map(|endpoints| {
        endpoints
            .iter()
            .flat_map(|at| at.parse::<Endpoint>())
            .map(|at| at.host().to_owned())
            .collect()
    })
}

/// The stored addresses on a host that only this member advertises.
pub(crate) fn stored_on(cluster: &StatusResponse, id: u64) -> Vec<Address> {
    let all = cluster.definitions.iter().flat_map(|definition| &definition.addresses);
    let mut addresses: Vec<Address> = all.flat_map(|address| address.parse()).collect();
    addresses.retain(|address| {
        let endpoint = address.endpoint();
        let on_host = cluster
            .members
            .iter()
            .filter(|member| hosts(member).concat().iter().any(|host| host == endpoint.host()));
        on_host.map(|member| member.id).eq([id])
    });
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Names a member by its id and its host, because commands take the id, and operators know the host.
pub(crate) fn named(member: &MemberStatus) -> String {
    let [_, peer, _] = hosts(member);
    let host = peer.first().unwrap_or(&member.name);
    match member.id {
        // `cluster replace` gives the id 0 to a controller that is not added yet.
        0 => format!("the new controller ({host})"),
        id => format!("controller {id} ({host})"),
    }
}

/// Notes for the drain of the member `id`: one for each stored service that has no server on its host. With `lifts`,
/// the drain ends, and the notes name the servers on its host that stay drained, because they were drained singly.
pub(crate) fn unaffected(cluster: &StatusResponse, id: u64, lifts: bool) -> Vec<String> {
    let own: Vec<_> = stored_on(cluster, id).iter().map(Address::to_string).collect();
    if lifts {
        let servers = cluster.services.iter().flat_map(|service| &service.addresses);
        let drained: Vec<_> = servers
            .filter(|server| server.drained_for_ms.is_some())
            .map(|server| &server.address)
            .collect();
        let still = own.iter().filter(|address| drained.contains(address));
        return still
            .map(|at| {
                format!(
                    "{at} stays drained until `pilothouse cluster services undrain {}`",
                    shell_word(at)
                )
            })
            .collect();
    }
    let others = cluster
        .definitions
        .iter()
        .filter(|service| !service.addresses.iter().any(|address| own.contains(address)));
    others
        .map(|service| format!(
            "this drains no server of {}, since none has a host that only controller {id} advertises; `cluster services drain` does",
            service.name
        ))
        .collect()
}
