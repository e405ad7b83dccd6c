//! P10: writes continue while one member after the other changes its version.

use crate::record::Record;

/// Enough for one call that times out, and the next one.
const GAP_MS_MAX: u64 = 5_000;

pub(super) fn check(record: &Record) {
    assert!(
        record.upgrade_gap_ms <= GAP_MS_MAX,
        "P10 upgrades stay writable: a write took {} ms",
        record.upgrade_gap_ms
    );
}
