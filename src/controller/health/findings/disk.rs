//! Finds whether the disk of this controller has lost the log, fills up, hangs, or is too slow for elections.

use std::time::Duration;

use pilothouse_domain::disk_space;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::Event;
use pilothouse_raft::Node;
use pilothouse_storage::SyncTimes;

/// A typical sync may take at most the shortest election timeout divided by this, because an election takes several
/// syncs, one after the other. With timeouts of 500 to 1,000 ms, an election needed one round at 150 ms for each sync,
/// and two rounds at 250 ms. At 400 ms, no leader was elected.
pub const ELECTION_PARTS: u64 = 5;

/// Whether free space or inodes were low at the last check.
#[derive(Debug, Default)]
pub(super) struct Room {
    low: bool,
    lacks_inodes: bool,
}

impl Room {
    pub(super) fn look(&mut self, node: &Node) -> Option<Event> {
        let controller = node.me().id?;
        let free = node.free_bytes()?;
        // The warning ends at a higher threshold than it starts, so it depends on the last result.
        self.low = disk_space::is_low(self.low, free);
        let free_inodes = node
            .free_inodes()
            .filter(|free| disk_space::lacks_inodes(self.lacks_inodes, *free));
        self.lacks_inodes = free_inodes.is_some();
        (self.low || self.lacks_inodes).then_some(Event::DiskLow {
            controller,
            free_mib: free / (1024 * 1024),
            free_inodes,
        })
    }
}

/// Finds a file of the log that was deleted or replaced under this process, or that has come back since. Without such a
/// file, it judges how long syncs take.
pub(super) fn findings(node: &Node) -> Vec<Event> {
    if let Some((controller, path)) = node.me().id.zip(node.lost_file()) {
        if node.have_files_returned() {
            return vec![Event::StorageReturned { controller }];
        }
        let path = path.display().to_string();
        return vec![Event::StorageLost { controller, path }];
    }
    judge(node.sync_times(), node.settings().election_min_ms)
}

fn judge(times: SyncTimes, election_min_ms: u64) -> Vec<Event> {
    let mut found = Vec::new();
    if times.is_hung() {
        found.push(Event::DiskHangs);
    }
    let allowed_ms = election_min_ms / ELECTION_PARTS;
    if let Some(typical) = times
        .median
        .filter(|typical| *typical > Duration::from_millis(allowed_ms))
    {
        found.push(Event::DiskSlow {
            sync_ms: millis(typical),
            allowed_ms,
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(typical_ms: u64, under_way_ms: u64) -> Vec<Event> {
        let ms = |ms| Some(Duration::from_millis(ms));
        judge(
            SyncTimes {
                median: ms(typical_ms),
                in_progress: ms(under_way_ms),
                disk_full: false,
            },
            500,
        )
    }

    #[test]
    fn distinguishes_a_slow_disk_from_one_that_hangs() {
        assert_eq!(found(100, 900), []);
        assert_eq!(
            found(150, 150),
            [Event::DiskSlow {
                sync_ms: 150,
                allowed_ms: 100
            }]
        );
        assert_eq!(found(1, 1_001), [Event::DiskHangs]);
        assert_eq!(judge(SyncTimes::default(), 500), []);
    }
}
