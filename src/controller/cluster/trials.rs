//! Tries the servers of a service on all controllers, for the guard of a planned change. The majority's result counts.
//!
//! A *trial* is a single attempt to connect to a server and to run its health check. The guard uses the trials to
//! refuse a change that could take a service down. A service's definition is either stored in the cluster, or follows
//! from the controllers' configuration files. The leader calls this code, because the other controllers run trials for
//! no one else.
//!
//! Terms: guard in `balancer/rules/guard/mod.rs`; definition in `controller/admin/definitions/mod.rs`.

use std::time::Duration;

use super::context::ControllerContext;
use crate::transport::peers::{self, count_request};
use pilothouse_balancer_checks::overview::{Answers, Overview};
use pilothouse_balancer_checks::running::dial;
use pilothouse_balancer_rules::guard::Situation;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::definitions::{Definition, is_tcp};
use pilothouse_domain::services::{ADDRESSES_PER_CONTROLLER_MAX, Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::join_all;
use pilothouse_proto::admin::AddressTrial;
use pilothouse_proto::relay::{TryServiceRequest, TryServiceResponse};
use pilothouse_raft::codec::definitions::encode_service;

/// Longest wait for a controller's trials, which is a little more than a trial takes at most.
const TRIAL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(3_500);
const FINDING_CHARS_MAX: usize = 200;

/// What the controllers know about the services just before a change.
pub(crate) struct Survey<'a> {
    pub(crate) context: &'a ControllerContext,
    /// What each member has reported about itself; `None` for a member that did not respond.
    pub(crate) answers: Answers,
    /// The services and their servers, according to the replicated state and to `answers`.
    pub(crate) overview: Overview,
}

/// What the trials have shown about one service.
pub(crate) struct TrialResult {
    /// The service's servers with all that is known about them, in the form that the guard judges.
    pub(crate) situation: Situation,
    /// One trial for each server, in the order of the situation's servers.
    pub(crate) trials: Vec<AddressTrial>,
    /// Whether the configuration file of any controller has a check for the service.
    pub(crate) file_has_check: bool,
    /// Whether the files of all controllers whose trials count give the service a primary.
    pub(crate) file_has_primary: bool,
    /// Whether the check in effect, on any controller, only opens a connection.
    pub(crate) has_tcp_check: bool,
}

impl<'a> Survey<'a> {
    /// Asks all members what they know about the services. No server is tried yet.
    pub(crate) async fn of(context: &'a ControllerContext) -> Self {
        let answers = context.ask_all(count_request()).await;
        let overview = context.serving.node().read(|state| Overview::of(state, &answers));
        Self {
            context,
            answers,
            overview,
        }
    }

    /// The stored definition of a service, or else what the configuration files say. An unknown service has no
    /// addresses.
    pub(crate) fn in_effect(&self, name: &ServiceName) -> Definition {
        let stored = self
            .context
            .serving
            .node()
            .read(|state| state.definitions.services.get(name).cloned());
        stored.unwrap_or_else(|| self.overview.of_files(name))
    }

    /// Tries the servers of a service with the definition that is in effect.
    pub(crate) async fn try_as_it_is(&self, name: &ServiceName) -> TrialResult {
        self.try_out(name, &self.in_effect(name)).await
    }

    /// Tries the servers of `definition` on every member that responds.
    pub(crate) async fn try_out(&self, name: &ServiceName, definition: &Definition) -> TrialResult {
        let mut requests = Vec::new();
        // The files of all members together may have more addresses than one request.
        for addresses in definition.addresses.chunks(ADDRESSES_PER_CONTROLLER_MAX) {
            for (member, _) in self.answers.iter().filter(|(_, answer)| answer.is_some()) {
                let part = Definition {
                    addresses: addresses.to_vec(),
                    ..definition.clone()
                };
                requests.push(self.try_on(*member, name, part));
            }
        }
        let mut responses: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        let file_has_check = responses.iter().any(|response| response.file_has_check);
        // A check that is part of the definition is sent to each controller. Without such a check, if the files of some
        // controllers have one, only the trials of those controllers count.
        responses.retain(|response| definition.check.is_some() || response.file_has_check == file_has_check);

        let majorities = definition
            .addresses
            .iter()
            .map(|address| by_majority(name, address, &responses));
        let mut trials = join_all(majorities).await;
        let situation = self.overview.situation(name, definition, &trials);
        for (trial, server) in trials.iter_mut().zip(&situation.servers) {
            trial.standby = situation.is_standby(server);
            if trial.standby {
                let finding = if definition.primary {
                    "is a standby"
                } else {
                    "is the primary of another service"
                };
                trial.finding = finding.to_owned();
            }
        }
        TrialResult {
            situation,
            trials,
            file_has_check,
            file_has_primary: responses.iter().all(|response| response.file_has_primary),
            has_tcp_check: match &definition.check {
                Some(stored) => is_tcp(&stored.url),
                None => responses.iter().any(|response| response.file_has_tcp_check),
            },
        }
    }

    async fn try_on(
        &self,
        member: ControllerId,
        name: &ServiceName,
        definition: Definition,
    ) -> Option<TryServiceResponse> {
        let node = self.context.serving.node();
        if node.me().id == Some(member) {
            return Some(self.context.applications.checker.try_service(name, &definition).await);
        }
        let request = TryServiceRequest {
            header: None,
            definition: Some(encode_service(name, &definition)),
        };
        peers::ask(node, member, request, TRIAL_RESPONSE_TIMEOUT).await.ok()
    }
}

/// The median of the controllers' trials. A tie passes, as for running checks. If no controller can run the check,
/// the guard still has to know whether the server connects.
async fn by_majority(name: &ServiceName, server: &Address, responses: &[TryServiceResponse]) -> AddressTrial {
    let address = server.to_string();
    let mut trials: Vec<_> = responses
        .iter()
        .filter_map(|response| response.trials.iter().find(|trial| trial.address == address))
        .collect();
    // The worst trial comes first, so with an even number, the median is the better of the two in the middle.
    trials.sort_by_key(|trial| (trial.connects, trial.passes, !trial.silent));
    let median = trials.get(trials.len() / 2).copied();
    let finding = median.map_or("cannot be checked by any controller", |median| &median.finding);
    AddressTrial {
        service: name.to_string(),
        address,
        finding: excerpt(finding, FINDING_CHARS_MAX),
        connects: match median {
            Some(median) => median.connects,
            None => dial::probe(server).await.is_ok(),
        },
        ..median.cloned().unwrap_or_default()
    }
}
