//! Tries a change on all controllers before it is stored, and refuses one that could take a working service down.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;

use super::request::{Edit, Request, invalid};
use crate::cluster::all_sessions::Sessions;
use crate::cluster::maintenance::membership;
use crate::services::checks::dial;
use crate::services::overview::{Listed, Overview};
use crate::transport::peers;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::definitions::{Configured, Definition, Definitions, Situation, owner, risk};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::{counted, excerpt};
use pilothouse_net::ServerName;
use pilothouse_proto::admin::{AddressTrial, DefineServiceResponse};
use pilothouse_proto::relay::{TryServiceRequest, TryServiceResponse};
use pilothouse_raft::codec::definitions::encode_service;
use pilothouse_rpc::errors::AdminError;

/// A little more than a trial takes at most.
const TRIAL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(3_500);
const FINDING_CHARS_MAX: usize = 200;
/// Most failed trials that a refusal repeats.
const EXAMPLES_MAX: usize = 3;

pub(super) struct Review<'a> {
    pub(super) sessions: &'a Sessions,
    pub(super) asked: &'a Request,
    pub(super) overview: &'a Overview,
    /// Of the members that respond.
    pub(super) files: &'a Configured,
    pub(super) before: &'a Definitions,
    pub(super) next: &'a Definitions,
}

impl Review<'_> {
    /// Adds the trials and warnings to the response.
    pub(super) async fn run(&self, response: &mut DefineServiceResponse) -> Result<(), AdminError> {
        match &self.asked.edit {
            Edit::Read | Edit::Undrain(_) => Ok(()),
            Edit::Drain(address) => self.drain(address, response).await,
            Edit::Set(name, _) => self.define(name, &self.next.services[name], response).await,
            Edit::Unset(name) if self.is_retired(name) => Ok(()),
            Edit::Unset(name) => {
                let addresses = self.addresses_in_files(name);
                if addresses.is_empty() {
                    let reason = format!("no controller's file has the service {name}");
                    return Err(invalid(
                        reason,
                        "to end it, first run `pilothouse cluster services retire NAME`",
                    ));
                }
                self.define(
                    name,
                    &Definition {
                        addresses,
                        ..Definition::default()
                    },
                    response,
                )
                .await
            }
        }
    }

    async fn drain(&self, address: &Address, response: &mut DefineServiceResponse) -> Result<(), AdminError> {
        let affected = self
            .next
            .services
            .iter()
            .filter(|(_, definition)| definition.addresses.contains(address));
        let names: Vec<_> = affected
            .map(|(name, _)| name)
            .filter(|name| !self.is_retired(name))
            .collect();
        let situations = join_all(names.iter().map(|name| self.current(name))).await;
        for (name, before) in names.into_iter().zip(situations) {
            let mut after = before.clone();
            after.serving.remove(address);
            self.guard(name, &before, &after, response)?;
        }
        Ok(())
    }

    async fn define(
        &self,
        name: &ServiceName,
        definition: &Definition,
        response: &mut DefineServiceResponse,
    ) -> Result<(), AdminError> {
        let trying = join_all(self.files.keys().map(|id| self.try_on(*id, name, definition)));
        let (before, tried) = tokio::join!(self.current(name), trying);
        let mut tried: Vec<_> = tried.into_iter().flatten().collect();
        let file_has_check = tried.iter().any(|own| own.file_has_check);
        // A controller without the check has no vote.
        tried.retain(|own| definition.check.is_some() || own.file_has_check == file_has_check);
        let mut after = Situation {
            has_check: definition.check.is_some() || file_has_check,
            has_primary: match self.asked.edit {
                Edit::Unset(_) => tried.iter().all(|own| own.file_has_primary),
                _ => definition.primary,
            },
            ..Situation::default()
        };
        if after.has_primary && !after.has_check {
            return Err(invalid(
                format!("the service {name} needs a check to find its primary"),
                "add --check, or --no-primary",
            ));
        }
        for address in &definition.addresses {
            let trial = by_majority(address, &tried);
            after.serving.extend(self.will_serve(address).then(|| address.clone()));
            after.connecting.extend(trial.connects.then(|| address.clone()));
            after.passing.extend(trial.passes.then(|| address.clone()));
            response.trials.push(trial);
        }
        if let Edit::Set(..) = self.asked.edit {
            response.warnings = self.side_effects(name, definition, file_has_check);
        }
        self.guard(name, &before, &after, response)
    }

    fn side_effects(&self, name: &ServiceName, definition: &Definition, file_has_check: bool) -> Vec<String> {
        let mut warnings: Vec<_> = definition.addresses.iter().filter_map(several_servers).collect();
        let before = self.before.services.get(name);
        if before.is_none() && !self.addresses_in_files(name).is_empty() {
            warnings.push(format!(
                "this hides services.{name} in the controllers' files and flags"
            ));
        }
        if file_has_check && definition.check.is_some() && before.is_none_or(|before| before.check.is_none()) {
            warnings.push(format!("this hides checks.{name} in the controllers' files and flags"));
        }
        if file_has_check && definition.check.is_none() && before.is_none_or(|before| before.check.is_some()) {
            warnings.push(format!(
                "its check is not stored: keep checks.{name} in each controller's file or flags, or add --check"
            ));
        }
        if let Some(old) = self.overview.outdated.as_ref().filter(|_| definition.primary) {
            warnings.push(format!(
                "routers before 0.7 cannot follow a primary: upgrade {}, among them {}",
                counted(old.count, "router"),
                old.examples.join(", ")
            ));
        }
        if self.is_retired(name) {
            warnings.push(format!(
                "routers get it only after `pilothouse cluster services unretire {name}`"
            ));
        }
        warnings
    }

    fn guard(
        &self,
        name: &ServiceName,
        before: &Situation,
        after: &Situation,
        response: &mut DefineServiceResponse,
    ) -> Result<(), AdminError> {
        let Some(risk) = risk(before, after) else { return Ok(()) };
        if self.asked.accepts_risk || !before.is_working() {
            response.warnings.push(format!("the service {name} is at risk: {risk}"));
            return Ok(());
        }
        let mut reason = risk.to_string();
        for failed in response
            .trials
            .iter()
            .filter(|trial| !trial.connects || !trial.passes)
            .take(EXAMPLES_MAX)
        {
            reason += &format!(" ({} {})", failed.address, failed.finding);
        }
        Err(AdminError::ServiceAtRisk {
            service: name.to_string(),
            reason,
        })
    }

    async fn current(&self, name: &ServiceName) -> Situation {
        let mut now = Situation::default();
        let Some(service) = self.overview.service(name) else {
            return now;
        };
        let stored = self.before.services.get(name);
        now.has_check = service.checked || stored.is_some_and(|stored| stored.check.is_some());
        now.has_primary = stored.map_or(service.primary, |stored| stored.primary);
        let probes = join_all(service.addresses.iter().map(|listed| dial::connects(&listed.address))).await;
        for (
            Listed {
                address,
                evidence,
                connections,
                ..
            },
            connects,
        ) in service.addresses.iter().zip(probes)
        {
            let passes = evidence.passes();
            // The leader may be the one that cannot reach it.
            let connects = connects || passes || *connections > 0;
            let is_walled_off = evidence.down > 0 && evidence.up == 0;
            now.serving.extend(evidence.drain.is_none().then(|| address.clone()));
            now.connecting
                .extend((connects && !is_walled_off).then(|| address.clone()));
            now.passing.extend((passes || !now.has_check).then(|| address.clone()));
            if passes && evidence.is_primary {
                now.primary = Some(address.clone());
            }
        }
        now
    }

    async fn try_on(
        &self,
        member: ControllerId,
        name: &ServiceName,
        definition: &Definition,
    ) -> Option<TryServiceResponse> {
        let node = self.sessions.serving.node();
        if node.me().id == Some(member) {
            return Some(self.sessions.applications.checker.try_service(name, definition).await);
        }
        let request = TryServiceRequest {
            header: None,
            definition: Some(encode_service(name, definition)),
        };
        peers::ask(node, member, request, TRIAL_RESPONSE_TIMEOUT).await.ok()
    }

    fn will_serve(&self, address: &Address) -> bool {
        let node = self.sessions.serving.node();
        let is_host_drained =
            node.read(|state| owner(address, &membership(state)).is_some_and(|id| state.drained.contains(&id)));
        !is_host_drained && !self.next.drained.contains_key(address)
    }

    fn addresses_in_files(&self, name: &ServiceName) -> Vec<Address> {
        let own = self
            .files
            .values()
            .flat_map(|file| file.iter())
            .filter(|(service, _)| *service == name);
        own.flat_map(|(_, addresses)| addresses.to_vec())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    fn is_retired(&self, name: &ServiceName) -> bool {
        self.sessions
            .serving
            .node()
            .read(|state| state.services().retired().contains(name))
    }
}

/// A warning if the trial has found several addresses of one family for a name.
fn several_servers(address: &Address) -> Option<String> {
    let ips = ServerName::of(address.endpoint())?.known();
    let ipv4 = ips.iter().filter(|ip| ip.is_ipv4()).count();
    if ipv4 <= 1 && ips.len() - ipv4 <= 1 {
        return None;
    }
    let ips: Vec<_> = ips.iter().map(ToString::to_string).collect();
    Some(format!(
        "{address} has several addresses ({}), but a name is one server: list each server, to balance and check them",
        ips.join(", ")
    ))
}

/// The median of the controllers' trials. A tie passes, as for running checks.
fn by_majority(address: &Address, tried: &[TryServiceResponse]) -> AddressTrial {
    let address = address.to_string();
    let mut all: Vec<_> = tried
        .iter()
        .filter_map(|own| own.trials.iter().find(|trial| trial.address == address))
        .collect();
    all.sort_by_key(|trial| (trial.connects, trial.passes));
    match all.get(all.len() / 2) {
        Some(median) => AddressTrial {
            finding: excerpt(&median.finding, FINDING_CHARS_MAX),
            address,
            ..**median
        },
        None => AddressTrial {
            address,
            finding: "cannot be checked by any controller".to_owned(),
            ..AddressTrial::default()
        },
    }
}
