//! What the replacement of a controller means for the services on its host.

use super::define::{command_for, send};
use super::hosts::{hosts, stored_on};
use crate::cluster::arguments::DefinitionFlags;
use crate::cluster::status;
use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{Definition, MemberStatus, SetService, StatusResponse};

/// The stored addresses of an old host, each with its successor on the new one.
pub(crate) struct Moves(Vec<(String, String)>);

impl Moves {
    pub(crate) fn between(cluster: &StatusResponse, old: &MemberStatus, new: &MemberStatus) -> Self {
        let each = stored_on(cluster, old.id).into_iter().filter_map(|address| {
            let at = address.endpoint();
            // A host may have one network for routers and another for peers.
            let (_, same_kind) = hosts(old)
                .into_iter()
                .zip(hosts(new))
                .find(|(own, _)| own.iter().any(|host| host == at.host()))?;
            Some((address.to_string(), format!("{}:{}", same_kind.first()?, at.port())))
        });
        Self(each.collect())
    }

    fn of(&self, definition: &Definition) -> Vec<&(String, String)> {
        self.0
            .iter()
            .filter(|(old, _)| definition.addresses.contains(old))
            .collect()
    }

    /// What does not move by itself.
    pub(crate) fn leftovers(&self, cluster: &StatusResponse, old: &MemberStatus, new: &MemberStatus) -> Vec<String> {
        let mut notes = Vec::new();
        for service in &cluster.services {
            let name = &service.name;
            let definition = cluster.definitions.iter().find(|definition| definition.name == *name);
            let [old_lists, new_lists] =
                [old.id, new.id].map(|id| service.addresses.iter().any(|listed| listed.controllers.contains(&id)));
            if definition.is_some_and(|definition| self.of(definition).is_empty()) {
                notes.push(format!(
                    "no address of the service {name} matches a host of controller {} alone, so none moves",
                    old.id
                ));
            } else if definition.is_none() && old_lists && !new_lists {
                notes.push(format!(
                    "controller {} has services.{name} in its file, and controller {} does not",
                    old.id, new.id
                ));
            }
            let is_stored = definition.is_some_and(|definition| definition.check.is_some());
            if !is_stored && service.checked_by.contains(&old.id) && !service.checked_by.contains(&new.id) {
                notes.push(format!(
                    "controller {} has checks.{name} in its file, and controller {} does not",
                    old.id, new.id
                ));
            }
        }
        notes
    }

    pub(crate) async fn add_new(&self, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
        for definition in status::of_leader(&flags.reach).await?.definitions {
            let mut addresses = definition.addresses.clone();
            addresses.extend(
                self.of(&definition)
                    .into_iter()
                    .map(|(_, new)| new.clone())
                    .filter(|new| !definition.addresses.contains(new)),
            );
            set_addresses(&definition, addresses, flags, console).await?;
        }
        Ok(())
    }

    pub(crate) async fn delete_old(&self, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
        for definition in status::of_leader(&flags.reach).await?.definitions {
            let mut addresses = definition.addresses.clone();
            addresses.retain(|address| self.0.iter().all(|(old, _)| old != address));
            set_addresses(&definition, addresses, flags, console).await?;
        }
        Ok(())
    }
}

/// Prints each change, because it stays if a later step fails.
async fn set_addresses(
    before: &Definition,
    addresses: Vec<String>,
    flags: &DefinitionFlags,
    console: Console,
) -> Result<(), Failure> {
    if addresses == before.addresses {
        return Ok(());
    }
    let given = SetService {
        name: before.name.clone(),
        addresses,
        ..SetService::default()
    };
    let all = send(Change::Set(given), flags, console)
        .await?
        .definitions
        .unwrap_or_default();
    if let Some(changed) = all.services.iter().find(|stored| stored.name == before.name) {
        console.note(&format!("the definition is now: {}", command_for(changed)));
    }
    Ok(())
}
