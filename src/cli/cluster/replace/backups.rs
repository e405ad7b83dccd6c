//! Stops a replacement that would move a service with backups, and prints the commands that move it by hand.
//!
//! A backup is a server that becomes the primary only if each regular server fails the health check or is drained. In
//! such a service every running server passes the check, so the check cannot show whether a new server has the data.

use std::collections::BTreeSet;

use crate::cluster::services::show::{backup_flags, drain_line, set_line, wait_line};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::listed;
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::services::definitions::moving::Moves;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin::StatusResponse;

/// Fails if `moves` would move a server of a stored service that has backups. `all` are the stored services.
pub(super) fn refuse_moving_services_with_backups(
    moves: &Moves,
    all: &Definitions,
    cluster: &StatusResponse,
) -> Result<(), Failure> {
    let mut names = Vec::new();
    let mut lines = Vec::new();
    let mut waits = BTreeSet::new();
    let mut drains = BTreeSet::new();
    let mut removals = Vec::new();
    for (name, service) in all.services.iter().filter(|(_, service)| moves.needs_operator(service)) {
        names.push(name);
        let backups = moves.backups_after(service);
        let mut regular = moves.after(service);
        regular.retain(|address| !backups.contains(address));
        let line = set_line(name.as_str(), &regular) + &backup_flags(&backups);
        // The leader refuses to remove a primary from its service. So the primary stays as a backup, and its drain
        // sends the clients straight to the new server.
        if let Some(primary) = primary_of(name, cluster).filter(|primary| moves.0.contains_key(primary)) {
            lines.push(line.clone() + &backup_flags(&[&primary]));
            // If the new server did not run yet, the drain would send the clients to the backup.
            waits.insert(wait_line(&moves.0[&primary].to_string()));
            drains.insert(drain_line(&primary.to_string()));
        }
        removals.push(line);
    }
    if names.is_empty() {
        return Ok(());
    }
    // The printed commands first add the new servers, then wait for them, drain the old primaries, and remove the old
    // servers.
    lines.extend(waits);
    lines.extend(drains);
    lines.extend(removals);
    Err(Failure::new(format!(
        "the old host has a server of {}, and you must move a service with a backup yourself: its health check cannot \
         show whether the new server has the data",
        listed(&names)
    ))
    .hint(format!(
        "nothing has moved: once the new server runs and has the data, run these lines one by one, and stop if one \
         fails; then repeat this command:\n  {}",
        lines.join("\n  ")
    )))
}

fn primary_of(name: &ServiceName, cluster: &StatusResponse) -> Option<Address> {
    let service = cluster.services.iter().find(|service| service.name == name.as_str())?;
    service
        .addresses
        .iter()
        .find(|server| server.primary)?
        .address
        .parse()
        .ok()
}
