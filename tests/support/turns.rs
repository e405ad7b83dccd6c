//! Limits the tests that run clusters at once, by the number of CPUs. Unoptimized clusters use CPU even at rest, so too
//! many of them slow each other down until their leases expire.

use std::sync::{Condvar, LazyLock, Mutex};

const TESTS_PER_CPU: usize = 4;

static FREE: LazyLock<Mutex<usize>> =
    LazyLock::new(|| Mutex::new(TESTS_PER_CPU * std::thread::available_parallelism().map_or(1, usize::from)));
static RETURNED: Condvar = Condvar::new();

struct Turn;

impl Drop for Turn {
    fn drop(&mut self) {
        *FREE.lock().unwrap() += 1;
        RETURNED.notify_one();
    }
}

/// Blocks until it is this test's turn, which lasts as long as the test's thread.
pub fn take() {
    thread_local! {
        static TURN: Turn = {
            *RETURNED.wait_while(FREE.lock().unwrap(), |free| *free == 0).unwrap() -= 1;
            Turn
        };
    }
    TURN.with(|_| ());
}
