//! Keeps a cluster whose disks were rolled back from overwriting the newer list that its routers still hold.
//!
//! The version of a list is a log index, and the log grows with every registration. So any new list of such a cluster
//! may pass the routers' version, and would bring them its outdated services. The leader therefore makes no new list
//! until an operator accepts that, or recovers the cluster. It still stores changes, so that the operator can repeat all
//! the lost ones before any router sees the result.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::context::ControllerContext;
use crate::cluster::holders::count_holders;
use pilothouse_rpc::errors::AdminError;

/// Clones share what the leader has seen.
#[derive(Debug, Clone, Default)]
pub(crate) struct RollbackGuard(Arc<Mutex<Evidence>>);

#[derive(Debug, Default)]
struct Evidence {
    /// The committed list that `most_ahead` is about.
    list_index: u64,
    /// The most sessions that have held a newer list at one time. A router that is away for a moment still has its list.
    most_ahead: u64,
    /// The operator's decision lasts as long as this process, because one command may make several lists.
    is_accepted: bool,
}

impl Evidence {
    /// Adds a count of the sessions, and returns whether most are ahead. One stolen or misled router must not be able
    /// to block changes.
    fn add(&mut self, list_index: u64, sessions: u64, ahead: u64) -> bool {
        if self.list_index != list_index {
            self.list_index = list_index;
            self.most_ahead = 0;
        }
        self.most_ahead = self.most_ahead.max(ahead);
        self.most_ahead > sessions.saturating_sub(ahead)
    }
}

impl RollbackGuard {
    /// Counts the sessions, and returns whether most routers hold a newer list than the committed one.
    pub(crate) async fn look(&self, context: &ControllerContext) -> bool {
        let Some(committed) = context.serving.committed() else {
            return false;
        };
        let count = count_holders(context.serving.node(), &context.publisher, committed.index + 1).await;
        self.0.lock().add(committed.index, count.sessions, count.holders)
    }

    /// Fails if a new list could overwrite the routers' newer one, and no operator has accepted that.
    pub(crate) async fn check(&self, context: &ControllerContext) -> Result<(), AdminError> {
        if self.holds_back(context).await {
            return Err(AdminError::RolledBack);
        }
        Ok(())
    }

    /// Records that an operator accepts the risk of a change. Returns whether that has ended the holding back.
    pub(crate) async fn accept(&self, context: &ControllerContext) -> bool {
        let was_holding_back = self.holds_back(context).await;
        self.0.lock().is_accepted |= was_holding_back;
        was_holding_back
    }

    async fn holds_back(&self, context: &ControllerContext) -> bool {
        let is_accepted = self.0.lock().is_accepted;
        !is_accepted && self.look(context).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_most_routers_hold_changes_back() {
        let expected = [(0, 0, false), (1, 1, true), (4, 2, false), (6, 4, true), (6, 2, false)];
        for (sessions, ahead, holds_back) in expected {
            assert_eq!(
                Evidence::default().add(5, sessions, ahead),
                holds_back,
                "{ahead} of {sessions}"
            );
        }
    }

    #[test]
    fn routers_that_are_away_count_until_as_many_hold_the_committed_list() {
        let mut evidence = Evidence::default();
        assert!(evidence.add(5, 4, 4));
        assert!(evidence.add(5, 0, 0));
        assert!(evidence.add(5, 2, 0), "a new router has enrolled");
        assert!(!evidence.add(5, 4, 0));
        assert!(!evidence.add(9, 0, 0), "the count was about an earlier list");
    }
}
