//! Limits the tests that run clusters at once, by the number of CPUs. Unoptimized clusters use CPU even at rest, so too
//! many of them slow each other down until their leases expire.

use std::sync::{Condvar, LazyLock, Mutex};

const TESTS_PER_CPU: usize = 4;
/// The scenarios of `tests/slow` run more processes for longer, and two of them already keep a CPU busy. With more, a run
/// is hardly shorter, and on a slow machine it is longer.
const SLOW_TESTS_PER_CPU: usize = 2;

static FREE: LazyLock<Mutex<usize>> = LazyLock::new(|| Mutex::new(turns_at_once()));
static RETURNED: Condvar = Condvar::new();

fn turns_at_once() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let program = std::env::current_exe().unwrap();
    if program.file_name().unwrap().to_string_lossy().starts_with("slow-") {
        cpus * SLOW_TESTS_PER_CPU
    } else {
        cpus * TESTS_PER_CPU
    }
}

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
