//! Limits the tests that run clusters at once, by the number of CPUs. Unoptimized clusters use CPU even at rest, so too
//! many of them slow each other down until their leases expire.

use std::cell::OnceCell;
use std::sync::{Condvar, LazyLock, Mutex};

const TESTS_PER_CPU: usize = 4;
/// The scenarios of `tests/slow` run more processes for longer, and two of them already keep a CPU busy. With more, a run
/// is hardly shorter, and on a slow machine it is longer.
const SLOW_TESTS_PER_CPU: usize = 2;

static FREE: LazyLock<Mutex<usize>> =
    LazyLock::new(|| Mutex::new(tests_per_cpu() * std::thread::available_parallelism().map_or(1, usize::from)));
static RETURNED: Condvar = Condvar::new();

/// The number of places that a test occupies.
struct Turn(usize);

impl Turn {
    fn wait_for(places: usize) -> Self {
        let mut free = RETURNED
            .wait_while(FREE.lock().unwrap(), |free| *free < places)
            .unwrap();
        *free -= places;
        Self(places)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *FREE.lock().unwrap() += self.0;
        RETURNED.notify_all();
    }
}

/// Blocks until it is this test's turn, which lasts as long as the test's thread.
pub fn take() {
    occupy(1);
}

/// Takes the turns of a whole CPU. A cluster with the product's short election timeouts needs that to keep its leader.
pub fn take_cpu() {
    occupy(tests_per_cpu());
}

fn occupy(places: usize) {
    thread_local! {
        static TURN: OnceCell<Turn> = const { OnceCell::new() };
    }
    TURN.with(|turn| _ = turn.get_or_init(|| Turn::wait_for(places)));
}

fn tests_per_cpu() -> usize {
    let program = std::env::current_exe().unwrap();
    if program.file_name().unwrap().to_string_lossy().starts_with("slow-") {
        SLOW_TESTS_PER_CPU
    } else {
        TESTS_PER_CPU
    }
}
