//! P6: routers of protocol 1 get the same addresses as newer ones.

use crate::record::{Record, version};

pub(super) fn check(record: &Record) {
    let mut compared = 0;
    for flat in &record.flat_lists {
        assert!(!flat.addresses.is_empty(), "P6 old routers served: {flat:?}");
        let same = ((flat.index >> 32) as u32, flat.index & u64::from(u32::MAX));
        for list in record.lists.values().filter(|list| version(list) == same) {
            let addresses = list.controllers.iter().flat_map(|controller| &controller.endpoints);
            assert!(
                addresses.eq(&flat.addresses),
                "P6 old routers served: {flat:?} is not {list:?}"
            );
            compared += 1;
        }
    }
    assert!(compared > 0, "P6 old routers served: they got none of the lists");
}
