//! Tries a change of the stored services before it is committed, and refuses one that could take a working service
//! down. It runs on the leader, for dry runs too.
//!
//! In a trial, the result of the majority of the responding controllers counts. A *situation* is what is known about
//! the servers of one service. `risk` compares the situations before and after the change. A stored definition hides
//! the service of that name in the controllers' configuration files.
//!
//! Terms: trial in `controller/cluster/trials.rs`.

use std::collections::BTreeSet;

use super::difference;
use super::request::{Edit, Request, invalid};
use crate::cluster::maintenance::membership;
use crate::cluster::trials::{Survey, TrialResult};
use pilothouse_balancer_checks::overview::situation::before_drain;
use pilothouse_balancer_rules::guard::{EXAMPLES_MAX, Risk, Situation, risk};
use pilothouse_balancer_rules::judgement::Drain;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::definitions::{Configured, Definition, Definitions, owner};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::counted;
use pilothouse_net::ServerName;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::DefineServiceResponse;
use pilothouse_raft::Node;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::readiness::ReadinessFacts;

pub(super) struct Review<'a> {
    /// What the members have reported just before the change. It also runs the trials.
    pub(super) survey: &'a Survey<'a>,
    pub(super) asked: &'a Request,
    /// The services in the files of the members that respond.
    pub(super) files: &'a Configured,
    /// The stored definitions without the change. `next` has them with the change.
    pub(super) before: &'a Definitions,
    pub(super) next: &'a Definitions,
}

impl Review<'_> {
    /// Adds the differences, trials and warnings to the response.
    pub(super) async fn run(&self, response: &mut DefineServiceResponse) -> Result<(), AdminError> {
        match &self.asked.edit {
            // These two cases also run if nothing changes, because commands that wait for a server repeat them as dry
            // runs.
            Edit::Undrain(address) => self.undrain(address, response).await,
            Edit::Drain(address) if self.asked.recheck.is_some() => self.drain(address, response).await?,
            _ if !response.changed => {}
            Edit::Drain(address) => self.drain(address, response).await?,
            Edit::Set(name, _) => self.define(name, self.next.services[name].clone(), response).await?,
            Edit::Unset(name) => self.unset(name, response).await?,
        }
        response
            .differences
            .extend(difference::of_drains(self.before, self.next));
        if let Edit::Set(name, _) = &self.asked.edit
            && self.is_retired(name)
        {
            match self.asked.edit.created(self.before) {
                Some(_) => response.differences.push("- retired".to_owned()),
                None => response.warnings.push(format!(
                    "the service {name} is retired: routers get it only after `pilothouse cluster services unretire {name}`"
                )),
            }
        }
        Ok(())
    }

    /// Tries each stored service that has this address and is not retired, with the definition that is in effect now.
    async fn try_services(&self, address: &Address) -> Vec<(&ServiceName, TrialResult)> {
        let mut names: Vec<_> = self
            .next
            .services
            .keys()
            .filter(|name| !self.is_retired(name))
            .collect();
        names.retain(|name| self.next.services[*name].addresses.contains(address));
        let tried = join_all(names.iter().map(|name| self.survey.try_as_it_is(name))).await;
        names.into_iter().zip(tried).collect()
    }

    async fn drain(&self, address: &Address, response: &mut DefineServiceResponse) -> Result<(), AdminError> {
        for (name, tried) in self.try_services(address).await {
            // With `recheck` the drain is already in effect, and is taken out of the situation to judge it again.
            let before = before_drain(tried.situation, self.asked.recheck, Drain::Address, |other| {
                other == address
            });
            let after = before.draining(Drain::Address, |other| other == address);
            // `false` says that the health check stays the same.
            if let Some(risk) = risk(&before, &after, false) {
                self.refuse_unless_accepted(name, &risk, &after, response)?;
            }
        }
        Ok(())
    }

    /// An undrain is not refused. This reports the trials, and whether the server is ready if the request asks for
    /// that.
    async fn undrain(&self, address: &Address, response: &mut DefineServiceResponse) {
        let mut with_tcp_check = BTreeSet::new();
        for (name, tried) in self.try_services(address).await {
            response.trials.extend(tried.trials);
            if tried.has_tcp_check {
                with_tcp_check.insert(name.to_string());
            }
        }
        if let Some(policy) = self.asked.ready_for {
            let now_ms = self.node().clock_ms();
            let services = self.survey.overview.services.iter();
            let facts = ReadinessFacts {
                services: &Vec::from_iter(services.map(|service| service.to_wire(now_ms))),
                trials: &response.trials,
                with_tcp_check,
            };
            response.readiness = Some(facts.answer(&address.to_string(), policy));
        }
        if let Some(id) = self.drained_host(address) {
            response.warnings.push(format!(
                "the host of {address} stays drained until `pilothouse cluster undrain {id}`"
            ));
        }
    }

    /// Reviews the removal of a definition, after which the servers in the files apply again.
    async fn unset(&self, name: &ServiceName, response: &mut DefineServiceResponse) -> Result<(), AdminError> {
        let of_files = Definition {
            addresses: self.addresses_in_files(name),
            ..Definition::default()
        };
        if self.is_retired(name) {
            response.differences = difference::of_service(name, &self.before.services[name], &of_files, None);
            return Ok(());
        }
        if of_files.addresses.is_empty() {
            let reason = format!(
                "the service {name} would have no servers without its definition, because no controller's file has it"
            );
            return Err(invalid(
                reason,
                "to end it, run `pilothouse cluster services remove NAME`",
            ));
        }
        self.define(name, of_files, response).await
    }

    /// Tries the service as it is and as `definition` would make it, and fails if the change is a risk that the
    /// operator has not accepted. For `unset`, `definition` has the servers of the files.
    async fn define(
        &self,
        name: &ServiceName,
        mut definition: Definition,
        response: &mut DefineServiceResponse,
    ) -> Result<(), AdminError> {
        let current = self.survey.in_effect(name);
        let (mut before, tried) = tokio::join!(
            self.survey.try_out(name, &current),
            self.survey.try_out(name, &definition)
        );
        match self.asked.edit {
            Edit::Unset(_) if current.primary && !(tried.file_has_check && tried.file_has_primary) => {
                return Err(invalid(
                    format!("the service {name} has a primary, but the controllers' files have no check that finds it"),
                    "add a check with `primary = true` to each file; or, if all servers may take writes, first run \
                     `pilothouse cluster services set NAME --no-primary`",
                ));
            }
            Edit::Unset(_) => definition.primary = tried.file_has_primary,
            _ => response.warnings = self.side_effects(name, &definition, tried.file_has_check),
        }
        if definition.primary && definition.check.is_none() && !tried.file_has_check {
            return Err(invalid(
                format!("the service {name} needs a check to find its primary"),
                "add --check, or --no-primary",
            ));
        }
        // This is the service's check in this controller's own file, if it has one.
        let of_file = self
            .survey
            .context
            .applications
            .checker
            .configured
            .borrow()
            .get(name)
            .cloned();
        response.differences = difference::of_service(name, &current, &definition, of_file.as_ref());
        response.trials = tried.trials;

        // The situation after the change is that of the trial, with the drains that will then apply.
        let mut after = tried.situation;
        after.has_primary = definition.primary;
        // The database may have switched over since the check was lost, so the last primary need not pass a new one.
        let has_lost_check = self
            .survey
            .overview
            .service(name)
            .is_some_and(|service| service.has_lost_check);
        if has_lost_check {
            for server in before.situation.servers.iter_mut().chain(&mut after.servers) {
                server.facts.is_primary = false;
            }
        }
        let has_new_check = current.check != definition.check;
        for server in &mut after.servers {
            // The verdicts of the former check say nothing about the new one.
            if has_new_check {
                server.facts.checked = None;
                // A check that every server fails is a mistake, even if readers could fall back.
                server.facts.is_fallback = false;
            }
            let is_drained = self.next.drained.contains_key(&server.address);
            let of_host = self.drained_host(&server.address).map(|_| Drain::Host);
            server.facts.drain = is_drained.then_some(Drain::Address).or(of_host);
        }
        let is_first_check = current.addresses.is_empty() || has_lost_check;
        if is_first_check && definition.primary && after.passing().count() > 1 {
            response.warnings.push(format!(
                "several servers of {name} pass, so any of them can become its primary; use a check that only the primary passes, or name the others with --backup ADDRESS"
            ));
        }
        match risk(&before.situation, &after, has_new_check) {
            Some(risk) if !self.is_retired(name) => self.refuse_unless_accepted(name, &risk, &after, response)?,
            _ if !after.works_anywhere() => response.warnings.push(self.warning(name, &Risk::NoneWorks)),
            _ => {}
        }
        Ok(())
    }

    /// Warnings about what a definition does beside the obvious.
    fn side_effects(&self, name: &ServiceName, definition: &Definition, file_has_check: bool) -> Vec<String> {
        let mut warnings: Vec<_> = definition.addresses.iter().filter_map(several_servers).collect();
        let before = self.before.services.get(name);
        if before.is_none() && !self.addresses_in_files(name).is_empty() {
            warnings.push(format!(
                "this hides services.{name} in the controllers' files and flags"
            ));
            warnings.extend(self.lost_controllers(name, definition));
        }
        if file_has_check && definition.check.is_some() && before.is_none_or(|before| before.check.is_none()) {
            warnings.push(format!("this hides checks.{name} in the controllers' files and flags"));
        }
        if file_has_check && definition.check.is_none() && before.is_none_or(|before| before.check.is_some()) {
            warnings.push(format!(
                "its check is not stored: keep checks.{name} in each controller's file or flags, or add --check"
            ));
        }
        if !file_has_check && definition.check.is_none() {
            warnings.push(format!(
                "the service {name} has no health check, so a dead server is noticed only when a client fails; add at least --check tcp"
            ));
        }
        if let Some(old) = &self.survey.overview.outdated
            && definition.primary
        {
            warnings.push(format!(
                "routers before 0.7 cannot follow a primary: upgrade {}, among them {}",
                counted(old.count, "router"),
                old.examples.join(", ")
            ));
        }
        warnings
    }

    /// Warns about addresses that lose their controller. In a file, an address belongs to that file's controller. A
    /// stored address belongs to the controller that advertises its host.
    fn lost_controllers(&self, name: &ServiceName, definition: &Definition) -> Vec<String> {
        let members = self.node().read(membership);
        let mut warnings = Vec::new();
        for listed in self
            .survey
            .overview
            .service(name)
            .into_iter()
            .flat_map(|service| &service.addresses)
        {
            let address = &listed.address;
            // An address that several members list has no single controller to lose.
            let [id] = Vec::from_iter(&listed.members)[..] else {
                continue;
            };
            if definition.addresses.contains(address) && owner(address, &members) != Some(*id) {
                warnings.push(format!(
                    "{address} no longer takes the zone and the drain of controller {id}: that needs a host which only this controller advertises"
                ));
            }
        }
        warnings
    }

    fn warning(&self, name: &ServiceName, risk: &Risk) -> String {
        match risk {
            Risk::NoneWorks if self.asked.dry_run => format!("the service {name} would be down: {risk}"),
            Risk::NoneWorks => {
                format!("the service {name} is down: none of its addresses accepts connections and passes the check")
            }
            _ => format!("the service {name} is at risk: {risk}"),
        }
    }

    /// Fails with the risk. If the operator accepts the risk, it only adds a warning.
    fn refuse_unless_accepted(
        &self,
        name: &ServiceName,
        risk: &Risk,
        after: &Situation,
        response: &mut DefineServiceResponse,
    ) -> Result<(), AdminError> {
        if self.asked.accepts_risk {
            response.warnings.push(self.warning(name, risk));
            return Ok(());
        }
        let mut reason = after.explain(risk);
        if matches!(risk, Risk::NoneWorks | Risk::PrimaryFails(_)) {
            for failed in response
                .trials
                .iter()
                .filter(|trial| !trial.connects || !trial.passes)
                .take(EXAMPLES_MAX)
            {
                reason += &format!(" ({} {})", failed.address, failed.finding);
            }
        }
        Err(AdminError::ServiceAtRisk {
            service: name.to_string(),
            reason,
        })
    }

    fn node(&self) -> &Node {
        self.survey.context.serving.node()
    }

    /// The drained controller on whose host this server runs, if there is one.
    fn drained_host(&self, address: &Address) -> Option<ControllerId> {
        self.node()
            .read(|state| owner(address, &membership(state)).filter(|id| state.drained.contains(id)))
    }

    fn addresses_in_files(&self, name: &ServiceName) -> Vec<Address> {
        let mut addresses = BTreeSet::new();
        for (service, of_service) in self.files.values().flat_map(|file| file.iter()) {
            if service == name {
                addresses.extend(of_service.iter().cloned());
            }
        }
        addresses.into_iter().collect()
    }

    fn is_retired(&self, name: &ServiceName) -> bool {
        self.node().read(|state| state.services().retired().contains(name))
    }
}

/// A warning if the server's host name has several IP addresses of one family. It reads the last look-up of this
/// process, so it has to run after the trial.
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
