//! Reports whether the routers of the whole cluster have acknowledged the published list, and what a list has changed
//! about the services. The numbers count sessions, of which a router usually has two.

use std::time::Duration;

use crate::cluster::holders::count_holders;
use crate::list_publisher::ListPublisher;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_ops::events::{Event, Events};
use pilothouse_raft::Node;

/// Routers that have not acknowledged a list by then are reported as behind. Most do so within a second.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(60);

/// The list that was published last.
#[derive(Debug, Default)]
pub(super) struct LastPublication {
    version: Option<ListVersion>,
    /// When a check first saw this version.
    since: Duration,
    /// Whether this version needs no further event from this controller.
    reported: bool,
}

impl LastPublication {
    /// Reports each new list once, on the leader: when all sessions have acknowledged it, or after
    /// `ACKNOWLEDGED_WITHIN`. The first list that is published after a start is not new.
    pub(super) async fn look(&mut self, node: &Node, publisher: &ListPublisher, events: &Events, now: Duration) {
        let Some(version) = publisher.newest().map(|newest| newest.held().list.version()) else {
            return;
        };
        if self.version != Some(version) {
            self.report_service_changes(node, publisher, events, version);
            self.reported = self.version.is_none();
            self.since = now;
            self.version = Some(version);
        }
        let late = now.saturating_sub(self.since) >= ACKNOWLEDGED_WITHIN;
        let leads = node.status().leads();
        if self.reported || !leads {
            // Once the list is late, its leader has had the time to report it. If this controller leads afterwards, it
            // does not repeat that report.
            self.reported = self.reported || late;
            return;
        }
        let counted = count_holders(node, publisher, version.index).await;
        if (counted.is_complete && counted.holders >= counted.sessions) || late {
            events.raise(Event::ListPublished {
                version,
                routers: counted.sessions,
                behind: counted.sessions.saturating_sub(counted.holders),
            });
            self.reported = true;
        }
    }

    /// Reports, on the leader, what the lists since the last check have changed about the services.
    fn report_service_changes(&self, node: &Node, publisher: &ListPublisher, events: &Events, published: ListVersion) {
        let Some(last_seen) = self.version else {
            return;
        };
        for list in publisher.history().into_iter().rev() {
            let is_new = last_seen < list.version && list.version <= published;
            if is_new && node.status().leads() && !list.changes.is_empty() {
                events.raise(Event::ServicesChanged {
                    version: list.version,
                    changes: list.changes,
                });
            }
        }
    }
}
