//! P9: a router reports each kind of refusal that it sent to the liar to its operator, too.

use crate::record::Record;

pub(super) fn check(record: &Record) {
    let silent: Vec<_> = record.nacks.difference(&record.counted_refusals).collect();
    assert!(silent.is_empty(), "P9 no silent refusal: {silent:?} were not counted");
}
