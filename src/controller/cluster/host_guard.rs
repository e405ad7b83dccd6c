//! Asks the guard of `balancer/rules/guard` whether a member may be drained or removed, for each service on its host.
//!
//! The guard compares a service's situation before and after the change. This file runs on the leader, which first has
//! the controllers try those servers. A member's servers are those that it lists in the replicated state.
//!
//! Terms: guard in `balancer/rules/guard/mod.rs`; situation in `controller/admin/definitions/review.rs`.

use super::context::ControllerContext;
use super::trials::Survey;
use pilothouse_balancer_checks::overview::Overview;
use pilothouse_balancer_checks::overview::service::{ListedServer, Service};
use pilothouse_balancer_checks::overview::situation::before_drain;
use pilothouse_balancer_rules::guard::Situation;
use pilothouse_balancer_rules::guard::risk;
use pilothouse_balancer_rules::judgement::Drain;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::Address;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::Recheck;
use pilothouse_rpc::errors::AdminError;

/// Fails if a service would be at risk without the servers of the member `leaving`.
///
/// `drain` is `Drain::Host` for a drain, after which routers still use those servers as a last resort. After a removal
/// the host may be switched off, so a removal counts as `Drain::Address`, as if each server were drained itself.
/// `successor` is the member that replaces `leaving`, and its servers must be ready too. With `recheck`, the drain is
/// already in effect, and is judged as if the servers were still in service.
pub(crate) async fn check(
    context: &ControllerContext,
    leaving: ControllerId,
    drain: Drain,
    successor: Option<ControllerId>,
    recheck: Option<Recheck>,
) -> Result<(), AdminError> {
    let records = context.serving.node().read(Overview::listed);
    if records.of(leaving).is_empty() {
        return Ok(());
    }
    let survey = Survey::of(context).await;
    let mut checks = Vec::new();
    for service in &survey.overview.services {
        let mut taken: Vec<_> = service
            .addresses
            .iter()
            .filter(|listed| listed.members.contains(&leaving))
            .collect();
        // A server that another undrained member lists too is not taken away.
        taken.retain(|listed| listed.members.difference(records.drained()).all(|id| *id == leaving));
        if !taken.is_empty() {
            checks.push(check_service(&survey, service, taken, drain, successor, recheck));
        }
    }
    join_all(checks).await.into_iter().collect()
}

/// Works like `check` for one service. `taken` are the servers that the change takes away, and must not be empty.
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
    let mut reason = None;
    if let Some(successor) = successor
        && before.works_anywhere()
    {
        reason = unready_server_of(successor, service, &after);
    }
    // `false` says that the change leaves the service's health check as it is.
    let reason = reason.or_else(|| risk(&before, &after, false).map(|risk| after.explain(&risk)));
    match reason {
        None => Ok(()),
        Some(reason) => Err(AdminError::NoWorkingAddress {
            service: service.name.to_string(),
            address: taken[0].address.to_string(),
            reason,
        }),
    }
}

/// Names a server of the member `successor` that is not ready for clients, and says what it lacks.
fn unready_server_of(successor: ControllerId, service: &Service, after: &Situation) -> Option<String> {
    let mut servers = service
        .addresses
        .iter()
        .filter(|listed| listed.members.iter().eq([&successor]));
    servers.find_map(|listed| {
        let shortfall = after.shortfall(after.server(&listed.address)?)?;
        Some(format!("{} {shortfall}", listed.address))
    })
}

/// Fails if only `leaving` has the health check of a service. Without that check, clients would reach broken servers
/// and replicas.
pub(crate) async fn keeps_checks(context: &ControllerContext, leaving: ControllerId) -> Result<(), AdminError> {
    let services = Survey::of(context).await.overview.services;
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
