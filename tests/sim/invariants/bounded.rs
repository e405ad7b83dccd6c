//! P12: no fault makes a daemon of so small a cluster pile up threads, connections or files.

use crate::record::{Record, Resource};

pub(super) fn check(record: &Record) {
    for ((daemon, resource), peak) in &record.peaks {
        let limit = match resource {
            Resource::Threads => 52,
            Resource::Descriptors => 160,
            Resource::DiskBytes => 64 << 20,
        };
        assert!(*peak <= limit, "P12 bounded: {daemon} used {peak} {resource:?}");
    }
}
