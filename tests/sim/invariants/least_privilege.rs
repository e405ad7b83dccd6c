//! P11: a router's certificate allows nothing else, and one wrong clock cannot keep join tokens from expiring.

use crate::record::Record;

/// Tokens expire by the replicated time, which stands still for as long as it is ahead.
const TIME_AHEAD_MS_MAX: u64 = 120_000;

pub(super) fn check(record: &Record) {
    assert!(
        record.intrusions.is_empty(),
        "P11 least privilege: a router could call {:?}",
        record.intrusions
    );
    let ahead_ms = record.time_ahead_ms;
    assert!(
        ahead_ms <= TIME_AHEAD_MS_MAX,
        "P11 least privilege: the replicated time is {ahead_ms} ms ahead"
    );
}
