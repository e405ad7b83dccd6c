//! Tells the operator what a snapshot does not bring back.

use std::collections::BTreeSet;

use super::snapshots::age;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::counted;

pub fn lost_changes(state: &ClusterState) -> String {
    let mut text = format!(
        "the last change in the snapshot is from {}; all later changes are lost, so after the restore:\n  \
         compare `pilothouse cluster services show` with what you expect, and repeat later changes and drains\n  \
         repeat later `routers forget` commands, and the bans that were made on other machines\n  \
         create new tokens, because all join tokens are dropped ({})",
        age(state),
        counted(state.unrevoked_token_count(), "token"),
    );
    if state.level < Some(FeatureLevel::SUPPORTED) {
        text += "\n  run `pilothouse cluster upgrade finalize` if you had run it since then: routers may reject the lists until then";
    }
    text
}

/// The services whose health check, if they had one, was only in the controllers' files or flags.
pub fn without_stored_check(state: &ClusterState) -> BTreeSet<ServiceName> {
    let services = state.services();
    // The set begins with the services that members list. The stored definitions then remove or add names.
    let mut names = BTreeSet::from_iter(services.providers().into_keys());
    for (name, definition) in &state.definitions.services {
        if definition.check.is_some() || services.retired().contains(name) {
            names.remove(name);
        } else {
            names.insert(name.clone());
        }
    }
    names
}

/// A warning that names the flags with which the restoring host supplies what these services lack.
pub fn missing_checks(state: &ClusterState, names: &BTreeSet<ServiceName>) -> String {
    let mut text = "warning: the snapshot has no health check for these services:\n".to_owned();
    for name in names {
        let consequence = match state.definitions.services.get(name) {
            Some(definition) if definition.primary => {
                "it has a primary, so without its check routers follow no switchover"
            }
            Some(_) => "without a check, routers send clients to every server that accepts connections",
            None => "its servers were in the controllers' files, and are not restored either",
        };
        text += &format!("  {name}: {consequence}\n");
    }
    text + "if the controllers' files had checks or servers, add them to the `controller run` command below, as \
            --check NAME=URL and --service NAME=HOST:PORT; if a check had `primary = true`, write \
            --check 'NAME={url=\"URL\", primary=true}'"
}
