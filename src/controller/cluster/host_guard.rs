//! Puts the drain or removal of a member before the guard, for each service on its host.

use super::all_sessions::Sessions;
use super::trials::Survey;
use crate::services::overview::{ListedServer, Overview, Service};
use crate::services::situation::before_drain;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::guard::risk;
use pilothouse_domain::services::judgement::Drain;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::Recheck;
use pilothouse_rpc::errors::AdminError;

/// After a removal, the host may be switched off, so that counts as `Drain::Address`. `successor` is the member that replaces
/// `leaving`: its servers must be ready too.
pub(crate) async fn check(
    sessions: &Sessions,
    leaving: ControllerId,
    drain: Drain,
    successor: Option<ControllerId>,
    recheck: Option<Recheck>,
) -> Result<(), AdminError> {
    let records = sessions.serving.node().read(Overview::listed);
    if records.of(leaving).is_empty() {
        return Ok(());
    }
    let survey = Survey::of(sessions).await;
    let mut checks = Vec::new();
    for service in &survey.overview.services {
        let mut taken: Vec<_> = service
            .addresses
            .iter()
            .filter(|listed| listed.members.contains(&leaving))
            .collect();
        taken.retain(|listed| listed.members.difference(records.drained()).all(|id| *id == leaving));
        if !taken.is_empty() {
            checks.push(check_service(&survey, service, taken, drain, successor, recheck));
        }
    }
    join_all(checks).await.into_iter().collect()
}

async fn check_service(
    survey: &Survey<'_>,
    service: &Service,
    taken: Vec<&ListedServer>,
    drain: Drain,
    successor: Option<ControllerId>,
    recheck: Option<Recheck>,
) -> Result<(), AdminError> {
    let is_taken = |address: &Address| taken.iter().any(|listed| listed.address == *address);
    let before = before_drain(
        survey.try_as_it_is(&service.name).await.situation,
        recheck,
        drain,
        is_taken,
    );
    let after = before.draining(drain, is_taken);
    let mut new = service
        .addresses
        .iter()
        .filter(|listed| successor.is_some_and(|id| listed.members.iter().eq([&id])));
    let unready = new.find_map(|new| {
        Some(format!(
            "{} {}",
            new.address,
            after.shortfall(after.server(&new.address)?)?
        ))
    });
    let unready = unready.filter(|_| before.works_anywhere());
    match unready.or_else(|| Some(after.explain(&risk(&before, &after, false)?))) {
        None => Ok(()),
        Some(reason) => Err(AdminError::NoWorkingAddress {
            service: service.name.to_string(),
            address: taken[0].address.to_string(),
            reason,
        }),
    }
}

/// Fails if only `leaving` has the check of a service. Without it, clients would reach broken servers and replicas.
pub(crate) async fn keeps_checks(sessions: &Sessions, leaving: ControllerId) -> Result<(), AdminError> {
    let services = Survey::of(sessions).await.overview.services;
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
