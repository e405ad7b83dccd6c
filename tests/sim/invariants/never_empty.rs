//! P1: no controller sends an empty list, and a router that has saved a list always holds one.

use crate::record::Record;

pub(super) fn check(record: &Record) {
    for list in record.lists.values() {
        let usable = !list.controllers.is_empty() && list.controllers.iter().all(|one| !one.endpoints.is_empty());
        assert!(usable, "P1 never empty: a controller sent {list:?}");
    }
    for (router, held) in record.all_held() {
        assert!(held.controllers > 0, "P1 never empty: {router} holds {held:?}");
    }
    for (router, history) in &record.held {
        let mut since_saved = history
            .iter()
            .skip_while(|held| !held.as_ref().is_some_and(|held| held.saved));
        assert!(
            since_saved.all(Option::is_some),
            "P1 never empty: {router} lost its list"
        );
    }
}
