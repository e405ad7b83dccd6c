//! The *turn* is the lock that lets one change of the membership, of the stored services or of the feature level run at
//! a time.
//!
//! The leader's *own* changes are those that it makes without an operator, such as copying a zone or promoting an
//! invited learner. They are short, so an operator's change waits for them instead of failing with `ChangeInProgress`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use pilothouse_rpc::errors::AdminError;

/// Longest wait of an operator for the end of a short change.
const OWN_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Clones share the turn.
#[derive(Clone, Default)]
pub(crate) struct Turns {
    /// Every change holds this lock, and none waits for it.
    changing: Arc<Mutex<()>>,
    /// A short change holds this lock too, so that an operator's change can wait for its end.
    own: Arc<Mutex<()>>,
}

/// The right to change, until it is dropped.
pub(crate) struct Turn {
    _changing: OwnedMutexGuard<()>,
    _own: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    /// Takes the turn for an operator's change that may last long. It waits for a short change, but fails at once
    /// during another long one.
    pub(crate) async fn take(&self) -> Result<Turn, AdminError> {
        // This lock is held only until the function returns, so later callers do not wait for this change.
        let _after_own = tokio::time::timeout(OWN_CHANGE_TIMEOUT, self.own.lock()).await;
        self.try_take(None)
    }

    /// Takes the turn for an operator's change that ends within seconds. Other operators wait for it, as they do for a
    /// change of the leader.
    pub(crate) async fn take_brief(&self) -> Result<Turn, AdminError> {
        let own = tokio::time::timeout(OWN_CHANGE_TIMEOUT, self.own.clone().lock_owned()).await;
        self.try_take(Some(own.map_err(|_| AdminError::ChangeInProgress)?))
    }

    /// Takes the turn for a change that no operator asked for. It does not wait, so the caller tries again later.
    pub(crate) fn take_own(&self) -> Result<Turn, AdminError> {
        let own = self.own.clone().try_lock_owned();
        self.try_take(Some(own.map_err(|_| AdminError::ChangeInProgress)?))
    }

    fn try_take(&self, own: Option<OwnedMutexGuard<()>>) -> Result<Turn, AdminError> {
        let changing = self.changing.clone().try_lock_owned();
        Ok(Turn {
            _changing: changing.map_err(|_| AdminError::ChangeInProgress)?,
            _own: own,
        })
    }
}
