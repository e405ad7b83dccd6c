//! The steps that a replacement has left. They follow from the status of the cluster alone, so a repeated command
//! continues where the last one stopped.
//!
//! A stored service is defined in the cluster, with `cluster services set`. The plan moves its servers: each server on
//! the old host gets a successor, with the same port on the new host. The plan does not move what the old controller
//! has in its configuration file.

use super::backups;
use crate::cluster::services::define::is_passing_primary;
use crate::cluster::services::hosts::{hosts, named, stored_on};
use crate::cluster::services::primaries::{self, Move};
use crate::cluster::services::show::{drain_line, set_line};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::{known, listed};
use pilothouse_domain::membership::majority;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::definitions::moving::{Batch, Moves, NoRoom};
use pilothouse_domain::services::definitions::{Definition, Definitions};
use pilothouse_proto::admin::ServiceStatus;
use pilothouse_proto::admin::{MemberStatus, StatusResponse};
use pilothouse_rpc::convert::services::from_wire;
use pilothouse_rpc::convert::status::MemberState;

pub(super) enum Step {
    /// Adds the new servers of these stored services, drains the old ones, and deletes them.
    Move(Batch),
    /// Makes the new controller a voter.
    Promote,
    /// Drains the old controller, with the servers on its host.
    Drain,
    /// Removes the old controller from the cluster.
    Remove,
}

pub(super) struct Plan {
    pub(super) old: MemberStatus,
    pub(super) new: MemberStatus,
    /// Each stored server on the old host, with its successor.
    pub(super) moves: Moves,
    pub(super) steps: Vec<Step>,
    /// The fewest voters that still give the failure tolerance which the plan expects at its end. The removal is
    /// refused if it would leave fewer.
    pub(super) voters_min: u32,
}

impl Plan {
    /// Fails if the limits of stored services leave no room for the new servers, or if the operator must move a service
    /// by hand.
    pub(super) fn new(cluster: &StatusResponse, old: MemberStatus, new: MemberStatus) -> Result<Self, Failure> {
        let moved = stored_on(cluster, old.id).into_iter();
        let moves = Moves(
            moved
                .filter_map(|address| Some((address.clone(), successor(&address, &old, &new)?)))
                .collect(),
        );
        let all = definitions(cluster);
        backups::refuse_moving_services_with_backups(&moves, &all, cluster)?;
        let records: Vec<_> = cluster
            .members
            .iter()
            .map(|member| from_wire(&member.services))
            .collect();
        // A service has both its old and its new server while it moves, and the number of servers is limited. So the
        // services may have to move in several batches.
        let batches = moves
            .batches(&all, &records)
            .map_err(|no_room| refusal(&no_room, &moves, &all))?;
        let mut steps: Vec<_> = batches.into_iter().map(Step::Move).collect();
        if votes(&old) && !votes(&new) {
            steps.push(Step::Promote);
        }
        if !old.services.is_empty() {
            steps.push(Step::Drain);
        }
        steps.push(Step::Remove);
        let tolerance = voters_afterwards(cluster, old.id, new.id).saturating_sub(1) / 2;
        Ok(Self {
            old,
            new,
            moves,
            steps,
            voters_min: 2 * tolerance + 1,
        })
    }

    /// Fails if another replacement has counted on the same new voter. The leader tests that again at the removal.
    pub(super) fn require_voters(&self, cluster: &StatusResponse) -> Result<(), Failure> {
        if voters_afterwards(cluster, self.old.id, self.new.id) >= self.voters_min {
            return Ok(());
        }
        Err(Failure::new("another change has taken a voter, so this replacement would lower the failure tolerance")
            .hint("replace one host at a time, each with its own --peer; `pilothouse check` shows what is still drained"))
    }

    /// The failure tolerance once the new controller has taken over the old controller's vote.
    pub(super) fn tolerance_after_exchange(&self, cluster: &StatusResponse) -> u32 {
        if !votes(&self.old) || is_present(&self.old) {
            return cluster.failure_tolerance;
        }
        let voters = Vec::from_iter(cluster.members.iter().filter(|member| votes(member)));
        let present = voters.iter().filter(|voter| is_present(voter)).count();
        let spare = (present + 1).saturating_sub(majority(voters.len()));
        // A broken link may keep the tolerance below the number of spare voters.
        (spare as u32).min(cluster.failure_tolerance + 1)
    }

    pub(super) fn describe(&self, step: &Step) -> String {
        match step {
            Step::Move(batch) => format!("moving {} to the new host", listed(&Vec::from_iter(batch))),
            Step::Promote => format!("making {} a voter", named(&self.new)),
            Step::Drain => format!("draining {}", named(&self.old)),
            Step::Remove => format!("removing {}", named(&self.old)),
        }
    }

    /// Says what is done and what is left before the step with the index `at`.
    pub(super) fn progress(&self, at: usize) -> String {
        let mut done = vec![format!("adding {}", named(&self.new))];
        done.extend(self.steps.iter().map(|step| self.describe(step)));
        let left = done.split_off(at + 1);
        format!(
            "done: {}\nleft: {}\nif this command ends, the same line continues from there",
            done.join("; "),
            left.join("; ")
        )
    }

    /// The failure if a service or a health check exists only in the old controller's file, and would be lost with it.
    pub(super) fn obstacle(&self, cluster: &StatusResponse) -> Option<Failure> {
        let old = self.old.id;
        for service in &cluster.services {
            let name = &service.name;
            let stored = cluster.definitions.iter().find(|stored| stored.name == *name);
            let what = if stored.is_none() && service.addresses.iter().all(|server| server.controllers == [old]) {
                "servers"
            } else if stored.is_none_or(|stored| stored.check.is_none()) && service.checked_by == [old] {
                "health check"
            } else {
                continue;
            };
            let failure = Failure::new(format!(
                "only the file of {} has the {what} of the service {name}",
                named(&self.old)
            ));
            return Some(failure.hint(format!(
                "nothing has moved: store that with `pilothouse cluster services set`, or configure it on {}, and repeat this command",
                named(&self.new)
            )));
        }
        None
    }

    /// What the drain of the old host would do to its primaries now.
    fn primary_moves<'a>(&self, cluster: &'a StatusResponse) -> Vec<Move<'a>> {
        let mut moves = primaries::moves(cluster, &primaries::with_host_drained(cluster, self.old.id, true));
        moves.retain(|primary| primary.from.controllers == [self.old.id]);
        moves
    }

    pub(super) fn notes_on_primaries(&self, cluster: &StatusResponse) -> Vec<String> {
        let mut notes = Vec::new();
        for primary in self.primary_moves(cluster) {
            if is_passing_primary(primary.from) && (primary.to.is_none() || self.is_to_successor(&primary)) {
                notes.push(format!(
                    "{} is the primary of {}, so the replacement will wait for your switchover",
                    primary.from.address, primary.service
                ));
            } else {
                notes.push(primary.to_string());
            }
        }
        notes
    }

    /// The failure if both an old primary and its successor pass the check, so that a drain would move the primary
    /// without the operator's switchover. The leader refuses to add a second primary, but it cannot foresee a server
    /// that starts only afterwards.
    pub(super) fn second_primary(&self, cluster: &StatusResponse) -> Option<Failure> {
        let moves = self.primary_moves(cluster);
        let unasked = moves
            .iter()
            .find(|primary| is_passing_primary(primary.from) && self.is_to_successor(primary))?;
        let old = &unasked.from.address;
        let failure = Failure::new(format!(
            "both {old} and its successor pass the check of {}, which cannot show whether the new server has the data",
            unasked.service
        ));
        Some(failure.hint(format!(
            "the old server is still the primary: once the new server has the data, switch over with `{}`, and repeat \
             this command",
            drain_line(old)
        )))
    }

    fn is_to_successor(&self, primary: &Move<'_>) -> bool {
        self.moves.0.values().any(|new| primary.to == Some(new.to_string()))
    }

    /// Warnings about settings of the old controller that the replacement does not move.
    pub(super) fn warnings(&self, cluster: &StatusResponse) -> Vec<String> {
        let old = named(&self.old);
        let new = named(&self.new);
        let mut warnings = Vec::new();
        if self.old.zone != self.new.zone {
            let [before, after] = [&self.old, &self.new]
                .map(|member| known(&member.zone).map_or("no zone".to_owned(), |zone| format!("the zone {zone}")));
            warnings.push(format!("{old} has {before}, but {new} and its servers have {after}; to change that, set `zone` in its file, and restart it"));
        }
        let on_either = [self.old.id, self.new.id].map(|id| stored_on(cluster, id)).concat();
        for service in &cluster.services {
            let name = &service.name;
            let stored = cluster.definitions.iter().find(|stored| stored.name == *name);
            let old_lists = lists_service(self.old.id, service);
            let new_lists = lists_service(self.new.id, service);
            let moves_nothing = stored.is_some_and(|stored| {
                on_either
                    .iter()
                    .all(|address| !stored.addresses.contains(&address.to_string()))
            });
            if moves_nothing {
                warnings.push(format!(
                    "no server of the service {name} moves, because none is on a host that only {old} uses"
                ));
            } else if stored.is_none() && old_lists && !new_lists {
                warnings.push(format!("{old} has services.{name} in its file, and {new} does not"));
            }
            let is_in_files = stored.is_none_or(|stored| stored.check.is_none());
            if is_in_files && service.checked_by.contains(&self.old.id) && !service.checked_by.contains(&self.new.id) {
                warnings.push(format!("{old} has checks.{name} in its file, and {new} does not"));
            }
        }
        warnings
    }
}

fn lists_service(controller: u64, service: &ServiceStatus) -> bool {
    service
        .addresses
        .iter()
        .any(|server| server.controllers.contains(&controller))
}

/// The number of voters after the replacement. A successor that does not vote yet takes over the old controller's vote.
fn voters_afterwards(cluster: &StatusResponse, old: u64, new: u64) -> u32 {
    let voters: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| votes(member))
        .map(|member| member.id)
        .collect();
    voters.len() as u32 - u32::from(voters.contains(&old) && voters.contains(&new))
}

pub(super) fn votes(member: &MemberStatus) -> bool {
    member.role == "voter"
}

/// Whether the member counts for the failure tolerance, if it votes.
fn is_present(member: &MemberStatus) -> bool {
    !member.drained && !MemberState::of(member).is_silent()
}

/// The stored services, without their checks.
pub(super) fn definitions(cluster: &StatusResponse) -> Definitions {
    let mut all = Definitions::default();
    for stored in &cluster.definitions {
        let definition = Definition {
            addresses: stored.addresses.iter().flat_map(|address| address.parse()).collect(),
            check: None,
            primary: stored.primary,
            backups: stored.backups.iter().flat_map(|address| address.parse()).collect(),
            failback: stored.failback,
        };
        if let Ok(name) = stored.name.parse() {
            all.services.insert(name, definition);
        }
    }
    all
}

/// The address on the new host that takes the place of `address` on the old host. A host may have one network for
/// routers and another for peers, so the new host's name is taken from the same kind of port. It is `None` if no such
/// name is found, or if the address would stay the same.
fn successor(address: &Address, old: &MemberStatus, new: &MemberStatus) -> Option<Address> {
    let at = address.endpoint();
    let mut kinds = hosts(old).into_iter().zip(hosts(new));
    let (_, same_kind) = kinds.find(|(own, _)| own.iter().any(|host| host == at.host()))?;
    format!("{}:{}", same_kind.first()?, at.port())
        .parse()
        .ok()
        .filter(|new| new != address)
}

fn refusal(NoRoom(batch, excess): &NoRoom, moves: &Moves, all: &Definitions) -> Failure {
    let names = listed(&Vec::from_iter(batch));
    let moving = all
        .services
        .iter()
        .filter(|(_, service)| moves.of(service).next().is_some());
    let lines: Vec<_> = moving
        .map(|(name, service)| set_line(name.as_str(), &moves.after(service)))
        .collect();
    Failure::new(format!(
        "with both hosts in {names}, the stored services would have {excess}"
    ))
    .hint(format!(
        "nothing has moved: once the new servers work, exchange the addresses, and repeat this command:\n  {}",
        lines.join("\n  ")
    ))
}
