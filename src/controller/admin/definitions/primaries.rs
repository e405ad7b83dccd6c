//! Gives a stored plain service a primary, on the leader, if its check in a file asks for one, or if most routers hold
//! one that the cluster has lost. Once that is in the definition, only `--no-primary` ends it.
//!
//! Terms: definition in `controller/admin/definitions/mod.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::request::without_query;
use crate::admin::membership::MembershipChanges;
use crate::cluster::leader::Origin;
use crate::events::audit::{Action, outcome};
use pilothouse_balancer_checks::overview::Overview;
use pilothouse_domain::command::Change;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::{Definition, Definitions};
use pilothouse_rpc::errors::AdminError;

/// A definition that gains a primary.
struct Correction {
    name: ServiceName,
    definition: Definition,
    /// Who wants it, for the audit trail.
    origin: String,
}

/// Stores one correction, if any is due. `before` are the definitions from before the `overview` was gathered.
pub(crate) async fn store_missing(changes: &MembershipChanges, before: &Definitions, overview: &Overview) {
    let lost = changes.context.applications.checker.lost_primaries();
    let Some(correction) = first_correction(before, overview, &lost) else {
        return;
    };
    if let Err(error) = store(changes, before, correction).await {
        tracing::debug!(%error, "cannot store that a service has a primary yet");
    }
}

/// `lost` are the plain services to which most routers give a primary.
fn first_correction(before: &Definitions, overview: &Overview, lost: &BTreeSet<ServiceName>) -> Option<Correction> {
    for (name, plain) in before.services.iter().filter(|(_, definition)| !definition.primary) {
        let origin = match overview.primary_in_file.get(name) {
            Some(controller) if plain.check.is_none() => format!("the configuration of controller {controller}"),
            _ if lost.contains(name) => "the majority of the routers".to_owned(),
            _ => continue,
        };
        // Standbys may pass the check of a plain service, so that check must not choose a successor.
        let definition = Definition {
            primary: true,
            check: None,
            ..plain.clone()
        };
        return Some(Correction {
            name: name.clone(),
            definition,
            origin,
        });
    }
    None
}

async fn store(changes: &MembershipChanges, before: &Definitions, correction: Correction) -> Result<(), AdminError> {
    let Correction {
        name,
        definition,
        origin,
    } = correction;
    let _turn = changes.turns.take_own()?;
    changes.leader.confirm().await?;
    if changes.leader.node().read(|state| *state.definitions != *before) {
        return Err(AdminError::ChangeInProgress);
    }
    let next = Arc::new(before.with(&name, Some(definition)));
    changes.leader.propose(Change::Define(next)).await?;
    let mut words = format!("set the service {name} --primary");
    if let Some(dropped) = &before.services[&name].check {
        words += &format!(" --no-check, instead of --check {}", without_query(&dropped.url));
    }
    let message = format!("the cluster has {words}");
    let action = Action::new("set_service", format!("service {name}"), words);
    let done = outcome(&Ok::<_, AdminError>(()));
    changes
        .audit
        .record_as(message, &Origin::here(origin), action, done)
        .await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures::id;
    use pilothouse_domain::services::definitions::StoredCheck;

    #[test]
    fn only_the_file_in_effect_or_the_routers_give_a_plain_service_a_primary() {
        let name: ServiceName = "db".parse().unwrap();
        for (has_primary, has_check, is_in_file, is_lost, is_corrected) in [
            (false, false, false, false, false),
            (false, false, true, false, true),
            (false, true, true, false, false),
            (false, true, false, true, true),
            (true, true, true, true, false),
        ] {
            let definition = Definition {
                primary: has_primary,
                check: has_check.then(StoredCheck::default),
                ..Definition::default()
            };
            let before = Definitions::default().with(&name, Some(definition));
            let mut overview = Overview::default();
            overview
                .primary_in_file
                .extend(is_in_file.then(|| (name.clone(), id(1))));
            let lost = BTreeSet::from_iter(is_lost.then(|| name.clone()));
            let corrected = first_correction(&before, &overview, &lost).map(|correction| correction.definition);
            let expected = Definition {
                primary: true,
                ..Definition::default()
            };
            assert_eq!(
                corrected,
                is_corrected.then_some(expected),
                "{before:?} {is_in_file} {is_lost}"
            );
        }
    }
}
