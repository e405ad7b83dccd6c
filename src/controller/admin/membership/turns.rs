//! Lets one change of the membership or of the feature level run at a time.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use pilothouse_rpc::errors::AdminError;

/// Longest wait of an operator for a change that the leader makes by itself, which is one log entry.
const OWN_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Clones share the turn.
#[derive(Clone, Default)]
pub(crate) struct Turns {
    changing: Arc<Mutex<()>>,
    own: Arc<Mutex<()>>,
}

/// The right to change, until it is dropped.
pub(crate) struct Turn {
    _changing: OwnedMutexGuard<()>,
    _own: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    /// For an operator, who waits for a change of the leader itself, but not for that of another operator.
    pub(crate) async fn take(&self) -> Result<Turn, AdminError> {
        let _after_own = tokio::time::timeout(OWN_CHANGE_TIMEOUT, self.own.lock()).await;
        self.with(None)
    }

    /// For an operator's change that ends within seconds. Others wait for it, as for one of the leader.
    pub(crate) async fn take_brief(&self) -> Result<Turn, AdminError> {
        let own = tokio::time::timeout(OWN_CHANGE_TIMEOUT, self.own.clone().lock_owned()).await;
        self.with(Some(own.map_err(|_| AdminError::ChangeInProgress)?))
    }

    /// For a change that no operator asked for. The caller tries again later.
    pub(crate) fn take_own(&self) -> Result<Turn, AdminError> {
        let own = self.own.clone().try_lock_owned();
        self.with(Some(own.map_err(|_| AdminError::ChangeInProgress)?))
    }

    fn with(&self, own: Option<OwnedMutexGuard<()>>) -> Result<Turn, AdminError> {
        let changing = self.changing.clone().try_lock_owned();
        Ok(Turn {
            _changing: changing.map_err(|_| AdminError::ChangeInProgress)?,
            _own: own,
        })
    }
}
