//! P3: a router never holds a list below one that it has saved, also after a restart. Rank comes before version.

use crate::record::Record;

pub(super) fn check(record: &Record) {
    for (router, history) in &record.held {
        let mut floor = None;
        for held in history.iter().flatten() {
            let place = Some((held.rank, held.version));
            assert!(
                place >= floor,
                "P3 never backwards: {router} holds {place:?} after {floor:?}"
            );
            if held.saved {
                floor = place;
            }
        }
    }
}
