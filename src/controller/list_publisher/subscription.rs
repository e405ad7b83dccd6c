//! Counts one session or watch towards the publisher's limit for as long as it lasts.
//!
//! Terms: watch in `controller/list_publisher/mod.rs`.

use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use super::ListPublisher;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_rpc::session::LiveSession;

/// A session or watch that counts towards the controller's limit until this is dropped. That frees only its own place: a
/// newer session of the same router stays.
#[derive(Debug)]
pub struct Subscription {
    publisher: Arc<ListPublisher>,
    owner: Owner,
}

#[derive(Debug)]
enum Owner {
    Session(Arc<LiveSession>),
    /// A watch, with its router if that is known.
    Watcher(Option<RouterId>),
}

impl Subscription {
    pub(super) const fn of_session(publisher: Arc<ListPublisher>, session: Arc<LiveSession>) -> Self {
        let owner = Owner::Session(session);
        Self { publisher, owner }
    }

    pub(super) const fn of_watcher(publisher: Arc<ListPublisher>, router: Option<RouterId>) -> Self {
        let owner = Owner::Watcher(router);
        Self { publisher, owner }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut occupancy = self.publisher.occupancy.lock();
        match &self.owner {
            Owner::Watcher(router) => {
                occupancy.watchers -= 1;
                if let Some(router) = router
                    && let Entry::Occupied(mut watches) = occupancy.watches.entry(router.clone())
                {
                    watches.get_mut().count -= 1;
                    if watches.get().count == 0 {
                        // The end of a router's last watch is remembered like the end of a session. The placeholder
                        // records the router and the present time as its last contact.
                        let (router, _) = watches.remove_entry();
                        let ended = LiveSession::new(router, None, "", ProtocolVersion::FLAT, None);
                        occupancy.departures.add(ended.into(), Instant::now());
                    }
                }
            }
            Owner::Session(session) => {
                let newest = occupancy.sessions.get(&session.router);
                if newest.is_some_and(|newest| Arc::ptr_eq(newest, session)) {
                    occupancy.sessions.remove(&session.router);
                    occupancy.departures.add(session.clone(), Instant::now());
                } else {
                    // This session was superseded, so it counted as leaving, and not as the router's session.
                    occupancy.remove_leaving(&session.router);
                }
            }
        }
        self.publisher.update_counts(&occupancy);
    }
}
