//! The clocks of the controllers in a test, each of which can be wrong.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Milliseconds since 1970.
type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Milliseconds by which the clock of the controller at each peer port is ahead.
#[derive(Debug, Clone, Default)]
pub struct Clocks {
    ahead_ms: Arc<Mutex<BTreeMap<u16, u64>>>,
}

impl Clocks {
    /// Sets the clock of this controller ahead.
    pub fn set_ahead(&self, port: u16, milliseconds: u64) {
        self.ahead_ms.lock().unwrap().insert(port, milliseconds);
    }

    /// What the controller at this peer port reads instead of `right`.
    pub fn of(&self, port: u16, right: Clock) -> Clock {
        let clocks = self.clone();
        Arc::new(move || {
            let ahead_ms = clocks.ahead_ms.lock().unwrap().get(&port).copied().unwrap_or_default();
            right() + ahead_ms
        })
    }
}
