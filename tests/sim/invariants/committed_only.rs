//! P2: all lists of an epoch are on one chain of predecessors, and a router with a signed list accepts no forged one.

use std::collections::BTreeMap;

use pilothouse_domain::endorsement::Rank;

use crate::record::{Record, version};

pub(super) fn check(record: &Record) {
    let sent = record.lists.iter().map(|(digest, list)| (version(list), digest));
    let held = record.all_held().map(|(_, held)| (held.version, &held.digest));
    let mut seen = BTreeMap::new();
    for (version, digest) in sent.chain(held).filter(|(_, digest)| !record.forged.contains(*digest)) {
        assert!(
            *seen.entry(version).or_insert(digest) == digest,
            "P2 committed only: {version:?} has two contents"
        );
    }
    for list in record.lists.values() {
        let (epoch, index) = version(list);
        let after = list
            .predecessor_version
            .filter(|before| before.epoch == epoch)
            .map_or(0, |before| before.index);
        let skipped = seen.range((epoch, after + 1)..(epoch, index)).next();
        assert!(
            skipped.is_none(),
            "P2 committed only: {epoch}.{index} follows {after}, but {skipped:?} was sent"
        );
    }
    for (router, history) in &record.held {
        let mut since_signed = history.iter().flatten().skip_while(|held| held.rank < Rank::Majority);
        let forged = since_signed.find(|held| record.forged.contains(&held.digest));
        assert!(
            forged.is_none(),
            "P2 committed only: {router} holds the forged list {forged:?}"
        );
    }
}
