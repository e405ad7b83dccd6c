//! The disk of one node. A test can make it slow, or make it hang.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use pilothouse_storage::SyncDelay;

#[derive(Clone, Default)]
pub struct Disk(Arc<(Mutex<Duration>, Condvar)>);

impl Disk {
    pub fn delay(&self) -> SyncDelay {
        let disk = self.clone();
        SyncDelay::from_fn(move || {
            let (delay, released) = &*disk.0;
            let delay = delay.lock().unwrap();
            let takes = *delay;
            drop(
                released
                    .wait_timeout_while(delay, takes, |delay| !delay.is_zero())
                    .unwrap(),
            );
        })
    }

    pub fn slow_down(&self, sync: Duration) {
        *self.0.0.lock().unwrap() = sync;
    }

    pub fn hang(&self) {
        self.slow_down(Duration::from_secs(3_600));
    }

    pub fn release(&self) {
        self.slow_down(Duration::ZERO);
        self.0.1.notify_all();
    }
}
