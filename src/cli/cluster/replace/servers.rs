//! Moves the stored servers of a replaced host: those that `cluster services set` has defined. The successor of a
//! server is the address on the new host that takes its place. Without `--accept-risk`, an old server is drained only
//! once its successor is ready.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::plan::{Plan, definitions};
use super::{Replacement, backups, member};
use crate::cluster::draining::{Drained, Draining};
use crate::cluster::services::define::call;
use crate::cluster::services::drain::why_not_ready;
use crate::cluster::services::hosts::named;
use crate::cluster::waiting::{Reply, Wait};
use pilothouse_balancer_rules::drain_wait::{PRIMARY_TIMEOUT, Purpose};
use pilothouse_balancer_rules::readiness::ReadinessPolicy;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::services::definitions::Definition;
use pilothouse_domain::services::definitions::moving::Batch;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{DefineServiceRequest, SetService, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;

const SERVICE_AT_RISK: &str = "service_at_risk";
pub(super) const START_IT: &str = "start or repair that server; to continue anyway, add --accept-risk strand-routers";

impl Replacement {
    /// Tries the new servers with dry runs, and changes nothing. Fails if a new server would be a second primary, or if
    /// the controllers are too old to try a server.
    pub(super) async fn try_additions(&self, plan: &Plan, cluster: &StatusResponse) -> Result<(), Failure> {
        if !self.accepts_risk()
            && let Some(old) = plan.moves.0.keys().next()
        {
            // The answer is ignored. This call only makes the command fail early if the controllers are too old to give
            // one.
            why_not_ready(old, ReadinessPolicy::Replaced, &self.reach).await?;
        }
        for (name, service) in definitions(cluster)
            .services
            .iter()
            .filter(|(_, service)| service.primary)
        {
            let addition = self.request(set(name, service, &plan.moves.during(service)), true);
            match call(&addition, &self.reach).await? {
                Reply::Refused(reason, failure) if reason == SERVICE_AT_RISK => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds the successors to the services of `batch`, waits until they work, drains the old servers, and deletes them.
    pub(super) async fn move_services(&self, batch: &Batch, plan: &Plan, wait: &mut Wait) -> Result<(), Failure> {
        let cluster = self.cluster().await?;
        let stored = definitions(&cluster);
        // Another operator may have added a backup since the plan was made.
        backups::refuse_moving_services_with_backups(&plan.moves, &stored, &cluster)?;
        let mut services = stored.services;
        services.retain(|name, _| batch.contains(name));
        // During the move, each service has both its old servers and their successors.
        for (name, service) in &services {
            self.change(name, set(name, service, &plan.moves.during(service)), wait)
                .await?;
        }
        let moves: BTreeMap<_, _> = services.values().flat_map(|service| plan.moves.of(service)).collect();
        self.until_new_host_works(plan, moves.values().copied(), START_IT, wait)
            .await?;
        // In a real switchover, both servers pass only for a moment.
        let mut overlap = Wait::new(PRIMARY_TIMEOUT, self.console);
        while !self.accepts_risk()
            && let Some(obstacle) = plan.second_primary(&self.cluster().await?)
        {
            overlap.because(obstacle).await?;
        }
        let mut old: Vec<_> = moves.keys().map(ToString::to_string).collect();
        let before = self.cluster().await?;
        // An address that is also in a service of the controllers' files is not drained here, but later with its host.
        old.retain(|address| !is_in_files(address, &before));
        for address in &old {
            self.change(&named(&plan.old), Change::Drain(address.clone()), wait)
                .await?;
        }
        if !old.is_empty() {
            let draining = self.draining(Drained::Servers(old), &before);
            draining.finish().await?;
            // A new server is likeliest to die under its first traffic.
            let hint = format!(
                "repair it, and repeat this command; {} puts the old server back",
                draining.undrain_commands()
            );
            self.until_new_host_works(plan, moves.values().copied(), &hint, wait)
                .await?;
            draining.look_again().await?;
        }
        // The old servers now leave the services. The definitions are read again, because another operator may have
        // changed a service during these waits.
        for (name, service) in definitions(&self.cluster().await?)
            .services
            .iter()
            .filter(|(name, _)| batch.contains(name))
        {
            self.change(name, set(name, service, &plan.moves.after(service)), wait)
                .await?;
        }
        Ok(())
    }

    pub(super) fn draining<'a>(&'a self, drained: Drained, before: &'a StatusResponse) -> Draining<'a> {
        Draining {
            drained,
            purpose: Purpose::Replacement {
                grace: self.asked.grace,
            },
            before,
            accepts_risk: self.accepts_risk(),
            reach: &self.asked.change.reach,
            console: self.console,
        }
    }

    /// Waits until one poll finds the new controller and all these servers working. With `--accept-risk`, it returns at
    /// once.
    pub(super) async fn until_new_host_works(
        &self,
        plan: &Plan,
        servers: impl Iterator<Item = &Address>,
        hint: &str,
        wait: &mut Wait,
    ) -> Result<(), Failure> {
        let servers = Vec::from_iter(servers);
        while !self.accepts_risk()
            && let Some(reason) = self.fault_of_new_host(plan, &servers).await?
        {
            wait.because(Failure::new(reason).hint(hint)).await?;
        }
        Ok(())
    }

    /// Why the new controller or one of `servers` does not work yet; `None` if they all work. Fails if another change
    /// has taken a voter that the plan needs.
    async fn fault_of_new_host(&self, plan: &Plan, servers: &[&Address]) -> Result<Option<String>, Failure> {
        let stored = definitions(&self.cluster().await?);
        let has_old_servers = plan.moves.0.keys().any(|old| stored.has_address(old));
        // `Replacing` is the stricter policy: a replica that still lags must not displace a healthy old server.
        let policy = if has_old_servers {
            ReadinessPolicy::Replacing
        } else {
            ReadinessPolicy::Replaced
        };
        for server in servers {
            if let Some(reason) = why_not_ready(server, policy, &self.reach).await? {
                return Ok(Some(reason));
            }
        }
        let cluster = self.cluster().await?;
        plan.require_voters(&cluster)?;
        let new = member(&cluster, plan.new.id)?;
        Ok((MemberState::of(&new) != MemberState::Up).then(|| format!("{} does not respond", named(&new))))
    }

    /// Changes a definition, and prints the differences under the name `subject`. It waits while the leader refuses
    /// because a service would be at risk, as before a switchover. During that wait it asks with dry runs, which leave
    /// no audit entries. Once a dry run succeeds, it sends the real change.
    async fn change(&self, subject: &impl Display, change: Change, wait: &mut Wait) -> Result<(), Failure> {
        let mut dry_run = matches!(change, Change::Drain(_));
        loop {
            match call(&self.request(change.clone(), dry_run), &self.reach).await? {
                Reply::Refused(reason, obstacle) if reason == SERVICE_AT_RISK => {
                    wait.because(obstacle).await?;
                    dry_run = true;
                }
                Reply::Refused(_, failure) => return Err(failure),
                Reply::Done(_) if dry_run => dry_run = false,
                Reply::Done(response) => {
                    for line in &response.differences {
                        self.console.note(&format!("  {subject}: {line}"));
                    }
                    return Ok(());
                }
            }
        }
    }

    fn request(&self, change: Change, dry_run: bool) -> DefineServiceRequest {
        DefineServiceRequest {
            change: Some(change),
            dry_run,
            accept_risk: self.accepts_risk(),
            ..DefineServiceRequest::default()
        }
    }
}

/// The change that gives a service these addresses. The leader keeps what other operators have changed since `read` was
/// read.
fn set(name: &ServiceName, read: &Definition, addresses: &[Address]) -> Change {
    Change::Set(SetService {
        name: name.to_string(),
        addresses: addresses.iter().map(Address::to_string).collect(),
        based_on: read.addresses.iter().map(Address::to_string).collect(),
        ..SetService::default()
    })
}

/// Whether the address belongs to a service that comes from the controllers' files, and has no stored definition.
fn is_in_files(address: &str, cluster: &StatusResponse) -> bool {
    let of_files = cluster
        .services
        .iter()
        .filter(|service| cluster.definitions.iter().all(|stored| stored.name != service.name));
    of_files
        .flat_map(|service| &service.addresses)
        .any(|server| server.address == address)
}
