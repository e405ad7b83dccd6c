//! Says which primaries a command will move.
//!
//! The `with…` functions apply a change to a copy of the status. `balancer/rules/checks/primary/forecast.rs` then
//! predicts the primary with and without the change. That runs in the command, so it does not depend on the leader's
//! version.

use std::fmt;

use super::hosts::hosts;
use pilothouse_balancer_rules::checks::forecast;
use pilothouse_balancer_rules::checks::{Contender, PrimaryMove, PrimaryPreference, RETURN_AFTER_MS};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_console::output::console::Console;
use pilothouse_domain::services::Address;
use pilothouse_proto::admin::{AddressStatus, DefineServiceResponse, ServiceStatus, StatusResponse};
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::readiness::result_of;

/// A predicted change of the primary of a service.
#[derive(PartialEq)]
pub(crate) struct Move<'a> {
    pub(crate) service: &'a str,
    pub(crate) from: &'a AddressStatus,
    /// The address of the next primary; `None` while no other server passes.
    pub(crate) to: Option<String>,
    /// Whether the move waits until the next primary has been healthy for `RETURN_AFTER_MS`.
    is_return: bool,
}

impl fmt::Display for Move<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let to = self.to.as_deref().unwrap_or("the next server that passes its check");
        write!(
            f,
            "this moves the primary of {} from {} to {to}",
            self.service, self.from.address
        )?;
        if self.is_return {
            write!(
                f,
                ", once that server has been healthy for {} s, which may be right now",
                RETURN_AFTER_MS / 1_000
            )?;
        }
        write!(f, "; the move resets the open connections")
    }
}

/// Prints a note for each primary that a change moves. It leaves out the moves that would also happen without the
/// change.
pub(crate) fn announce(before: &StatusResponse, after: &StatusResponse, console: Console) {
    let anyway = moves(before, before);
    for caused in moves(before, after)
        .iter()
        .filter(|primary_move| !anyway.contains(primary_move))
    {
        console.note(&format!("note: {caused}"));
    }
}

/// The moves of the primaries of `before` that would follow if the cluster were as in `after`.
pub(crate) fn moves<'a>(before: &'a StatusResponse, after: &StatusResponse) -> Vec<Move<'a>> {
    before
        .services
        .iter()
        .filter_map(|service| move_of(service, after))
        .collect()
}

fn move_of<'a>(before: &'a ServiceStatus, after: &StatusResponse) -> Option<Move<'a>> {
    let from = before.addresses.iter().find(|server| server.primary)?;
    let servers = &after
        .services
        .iter()
        .find(|service| service.name == before.name && service.primary)?
        .addresses;
    let contenders = servers.iter().map(|server| Contender {
        rank: PrimaryPreference::of(server.backup, is_drained(server, after)),
        is_backup: server.backup,
        passes: verdicts::named(&server.verdict) == Some(Verdict::Passing),
        is_primary: server.address == from.address,
    });
    let mut definitions = after.definitions.iter();
    let has_failback = definitions.any(|stored| stored.name == before.name && stored.failback);
    let foreseen = forecast(&Vec::from_iter(contenders), has_failback || !from.backup)?;
    Some(Move {
        service: &before.name,
        from,
        to: match foreseen {
            PrimaryMove::To(at) | PrimaryMove::BackTo(at) => Some(servers[at].address.clone()),
            PrimaryMove::ToNextPassing => None,
        },
        is_return: matches!(foreseen, PrimaryMove::BackTo(_)),
    })
}

fn is_drained(server: &AddressStatus, cluster: &StatusResponse) -> bool {
    let mut in_service = cluster.members.iter().filter(|member| !member.drained);
    let is_on_drained_host =
        !server.controllers.is_empty() && !in_service.any(|member| server.controllers.contains(&member.id));
    server.drained_for_ms.is_some() || is_on_drained_host
}

pub(crate) fn with_host_drained(before: &StatusResponse, id: u64, is_drained: bool) -> StatusResponse {
    let mut after = before.clone();
    for member in after.members.iter_mut().filter(|member| member.id == id) {
        member.drained = is_drained;
    }
    after
}

/// The status after the removal of a member. The servers in its file leave with it, but stored servers stay.
pub(crate) fn without_member(before: &StatusResponse, id: u64) -> StatusResponse {
    let mut after = before.clone();
    for service in &mut after.services {
        if before.definitions.iter().all(|stored| stored.name != service.name) {
            service.addresses.retain(|server| server.controllers != [id]);
        }
    }
    after
}

/// The status after a change of the definitions. `planned` is the response to a dry run of that change. It has a trial
/// for each server of a service that gets other servers.
pub(super) fn with_definitions(before: &StatusResponse, planned: &DefineServiceResponse) -> StatusResponse {
    let definitions = planned.definitions.clone().unwrap_or_default();
    let mut after = before.clone();
    after.definitions.clone_from(&definitions.services);
    for service in &mut after.services {
        let mut tried = Vec::new();
        for trial in planned.trials.iter().filter(|trial| trial.service == service.name) {
            tried.push(AddressStatus {
                address: trial.address.clone(),
                controllers: members_at(&trial.address, before),
                verdict: verdicts::name(Some(Verdict::of(result_of(trial) == MajorityResult::Passes))),
                ..AddressStatus::default()
            });
        }
        if !tried.is_empty() {
            service.addresses = tried;
        }
        let stored = definitions.services.iter().find(|stored| stored.name == service.name);
        service.primary = stored.map_or(service.primary, |stored| stored.primary);
        for server in &mut service.addresses {
            server.backup = stored.is_some_and(|stored| stored.backups.contains(&server.address));
            // The forecast asks only whether a server is drained, so the duration is a placeholder.
            server.drained_for_ms = definitions.drained.contains_key(&server.address).then_some(0);
        }
    }
    after
}

fn members_at(address: &str, cluster: &StatusResponse) -> Vec<u64> {
    let Ok(address) = address.parse::<Address>() else {
        return Vec::new();
    };
    let host = address.endpoint().host().to_owned();
    let there = cluster
        .members
        .iter()
        .filter(|member| hosts(member).concat().contains(&host));
    there.map(|member| member.id).collect()
}
