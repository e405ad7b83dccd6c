//! P13: a list has the service of the one before, unless the operator has forced its last controller out.

use pilothouse_proto::router::ControllerList;

use crate::record::{Record, version};

pub(super) fn check(record: &Record) {
    let providers = |list: &ControllerList| -> Vec<u64> {
        let serving = list
            .controllers
            .iter()
            .filter(|one| one.services.iter().any(|one| !one.addresses.is_empty()));
        serving.map(|one| one.id).collect()
    };
    for list in record.lists.values().filter(|list| providers(list).is_empty()) {
        let before = list.predecessor_version.map(|before| (before.epoch, before.index));
        let before = record.lists.values().find(|other| Some(version(other)) == before);
        let is_member = |id: &u64| list.controllers.iter().any(|one| one.id == *id);
        assert!(
            !before.is_some_and(|before| providers(before).iter().any(is_member)),
            "P13 no empty service: list {:?} has lost it",
            version(list)
        );
    }
}
