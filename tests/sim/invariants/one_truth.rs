//! P4: a term has one leader, all members have its state, and a list has the members that Raft has.

use std::collections::BTreeMap;

use pilothouse_proto::admin::StatusResponse;

use crate::record::{Record, version};

pub(super) fn check(record: &Record) {
    assert!(
        record.diverged.is_empty(),
        "P4 one truth: the states of {:?} differ",
        record.diverged
    );
    let mut leaders = BTreeMap::new();
    for status in &record.statuses {
        let first = *leaders.entry((status.epoch, status.term)).or_insert(status.leader);
        assert!(
            first == status.leader,
            "P4 one truth: {first} and {} lead term {}",
            status.leader,
            status.term
        );
    }
}

/// A list is published a moment after its membership was applied, so this need not hold at once.
pub(crate) fn list_matches(cluster: &StatusResponse, record: &Record) -> Result<(), String> {
    let published = record
        .lists
        .values()
        .filter(|list| version(list) == (cluster.epoch, cluster.list_index));
    let listed = published
        .flat_map(|list| &list.controllers)
        .map(|one| (one.id, &one.endpoints));
    let matches = listed.eq(cluster.members.iter().map(|one| (one.id, &one.router)));
    matches.then_some(()).ok_or(format!(
        "P4 one truth: list {} has other members than Raft",
        cluster.list_index
    ))
}
