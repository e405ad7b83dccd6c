//! Guards drains and removals: each service must keep an address that is as good as those that it loses.

use futures::future::join_all;

use super::all_sessions::Sessions;
use crate::services::checks::dial;
use crate::services::overview::{Listed, Overview, Service};
use crate::transport::peers::count_request;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::working::{Probed, Shortfall};
use pilothouse_rpc::errors::AdminError;

/// `successor` is the member that replaces `leaving`: its addresses must be as good too.
pub(crate) async fn check(
    sessions: &Sessions,
    leaving: ControllerId,
    successor: Option<ControllerId>,
) -> Result<(), AdminError> {
    let listed = sessions.serving.node().read(Overview::listed);
    if listed.of(leaving).is_empty() {
        return Ok(());
    }
    let overview = overview(sessions).await;
    let stays = |one: &Listed| {
        one.members
            .iter()
            .any(|id| *id != leaving && !listed.drained().contains(id))
    };
    let is_taken = |one: &Listed| one.members.contains(&leaving) && !stays(one);
    let check = async |service: &Service| {
        let all = join_all(service.addresses.iter().map(async |one| (one, probed(one).await))).await;
        for (taken, own) in all.iter().filter(|(one, _)| is_taken(one)) {
            let refuse = |other: &Listed, lack: Shortfall| AdminError::NoWorkingAddress {
                service: service.name.to_string(),
                address: taken.address.to_string(),
                reason: format!("{} {lack}", other.address),
            };
            let others = all.iter().filter(|(one, _)| stays(one));
            let lacks: Vec<_> = others.map(|(other, theirs)| (*other, own.lacks_in(theirs))).collect();
            if let Some((other, Some(lack))) = lacks.iter().min_by_key(|(_, lack)| *lack) {
                return Err(refuse(other, *lack));
            }
            let mut new = lacks
                .iter()
                .filter(|(one, _)| successor.is_some_and(|id| one.members.contains(&id)));
            if let Some((other, Some(lack))) = new.find(|(_, lack)| lack.is_some()) {
                return Err(refuse(other, *lack));
            }
        }
        Ok(())
    };
    let affected = overview
        .services
        .iter()
        .filter(|service| service.addresses.iter().any(is_taken));
    join_all(affected.map(check)).await.into_iter().collect()
}

/// Fails if only `leaving` has the check of a service. Without it, clients would reach broken servers and replicas.
pub(crate) async fn keeps_checks(sessions: &Sessions, leaving: ControllerId) -> Result<(), AdminError> {
    let services = overview(sessions).await.services;
    match services.iter().find(|service| service.checked_by.iter().eq([&leaving])) {
        None => Ok(()),
        Some(service) => Err(AdminError::ServiceAtRisk {
            service: service.name.to_string(),
            reason: format!(
                "only controller {leaving} has its health check: store it with `cluster services set`, or copy it to the others"
            ),
        }),
    }
}

async fn overview(sessions: &Sessions) -> Overview {
    let answers = sessions.ask_all(count_request()).await;
    sessions.serving.node().read(|state| Overview::of(state, &answers))
}

async fn probed(listed: &Listed) -> Probed {
    Probed {
        evidence: listed.evidence,
        dependent: listed.dependent,
        connections: listed.connections,
        connects: dial::connects(&listed.address).await,
    }
}
