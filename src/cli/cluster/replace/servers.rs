//! Moves the servers of a host: no old one is drained before its successor is ready.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::Replacement;
use super::plan::{Plan, definitions};
use crate::cluster::maintenance::{Open, until_applied};
use crate::cluster::services::define::call;
use crate::cluster::services::drain::unready;
use crate::cluster::services::hosts::named;
use crate::cluster::waiting::{Reply, Wait};
use crate::shell::output::failure::Failure;
use pilothouse_domain::services::definitions::moving::Batch;
use pilothouse_domain::services::judgement::ServerState;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{AddressTrial, DefineServiceRequest, ServiceStatus, SetService, StatusResponse};

const SERVICE_AT_RISK: &str = "service_at_risk";
const START_IT: &str = "start or repair that server; to continue anyway, add --accept-risk strand-routers";

impl Replacement {
    /// Fails if a new server would be a second primary. Any other addition is allowed.
    pub(super) async fn try_additions(&self, plan: &Plan, cluster: &StatusResponse) -> Result<(), Failure> {
        for (name, service) in definitions(cluster)
            .services
            .iter()
            .filter(|(_, service)| service.primary)
        {
            let addition = self.request(set(name, &plan.moves.during(service)), true);
            match call(&addition, &self.reach).await? {
                Reply::Refused(reason, failure) if reason == SERVICE_AT_RISK => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) async fn move_services(&self, batch: &Batch, plan: &Plan, wait: &mut Wait) -> Result<(), Failure> {
        let mut services = definitions(&self.cluster().await?).services;
        services.retain(|name, _| batch.contains(name));
        for (name, service) in &services {
            self.change(name, set(name, &plan.moves.during(service)), wait).await?;
        }
        let moves: BTreeMap<_, _> = services.values().flat_map(|service| plan.moves.of(service)).collect();
        for new in moves.values().filter(|_| !self.accepts_risk()) {
            while let Some(reason) = unready(new, may_work, &self.reach).await? {
                wait.because(Failure::new(reason).hint(START_IT)).await?;
            }
        }
        let old: Vec<_> = moves.keys().map(ToString::to_string).collect();
        let cluster = self.cluster().await?;
        // An address that a service of the files has too is drained with its host.
        for address in old.iter().filter(|address| !is_in_files(address, &cluster)) {
            self.change(&named(&plan.old), Change::Drain(address.clone()), wait)
                .await?;
        }
        self.until_closed(plan, |cluster| {
            Open::at(cluster, |server| server.drained && old.contains(&server.address))
        })
        .await?;
        // Another operator may have changed a service during these waits.
        for (name, service) in definitions(&self.cluster().await?)
            .services
            .iter()
            .filter(|(name, _)| batch.contains(name))
        {
            self.change(name, set(name, &plan.moves.after(service)), wait).await?;
        }
        Ok(())
    }

    /// Gives the connections to drained servers time to end, unless their host is dead.
    pub(super) async fn until_closed(
        &self,
        plan: &Plan,
        count: impl Fn(&StatusResponse) -> Open,
    ) -> Result<(), Failure> {
        let mut grace = Wait::new(self.asked.grace, self.console);
        let host = named(&plan.old);
        if !self.accepts_risk() {
            until_applied(&host, &self.asked.change.reach, self.console).await?;
        }
        loop {
            let cluster = self.cluster().await?;
            let open = count(&cluster);
            let is_down = cluster
                .members
                .iter()
                .any(|member| member.id == plan.old.id && member.state == "down");
            if is_down && !open.any_passes || open.connections == 0 && open.unreporting.is_none() {
                return Ok(());
            }
            if grace
                .because(Failure::new(format!("the servers of {host} have {open}")))
                .await
                .is_err()
            {
                self.console.note(&format!(
                    "the grace is over; cutting {}",
                    counted(open.connections, "connection")
                ));
                return Ok(());
            }
        }
    }

    /// Waits while the guard refuses, as before a switchover. It asks with dry runs, which leave no audit entries.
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
        }
    }
}

fn set(name: &ServiceName, addresses: &[Address]) -> Change {
    Change::Set(SetService {
        name: name.to_string(),
        addresses: addresses.iter().map(Address::to_string).collect(),
        ..SetService::default()
    })
}

/// A service that works nowhere would not work on the new host either.
fn may_work(service: &ServiceStatus, trials: &[AddressTrial]) -> bool {
    let mut own = trials.iter().filter(|trial| trial.service == service.name);
    let mut states = service.addresses.iter().map(|server| server.state.parse());
    own.any(|trial| trial.connects && trial.passes)
        || service.checked && states.any(|state| state == Ok(ServerState::Working))
}

fn is_in_files(address: &str, cluster: &StatusResponse) -> bool {
    let of_files = cluster
        .services
        .iter()
        .filter(|service| cluster.definitions.iter().all(|stored| stored.name != service.name));
    of_files
        .flat_map(|service| &service.addresses)
        .any(|server| server.address == address)
}
