//! P8: no file stops a router. A controller also starts after every loss of power, and with a damaged snapshot.

use crate::record::Record;

pub(super) fn check(record: &Record) {
    assert!(record.exits.is_empty(), "P8 keeps running: {:?} ended", record.exits);
}
