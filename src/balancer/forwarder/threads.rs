//! The threads on which forwarders accept clients and pass bytes.
//!
//! Each thread waits for its own sockets, and a connection stays on its thread. The workers of tokio's usual runtime
//! take turns at waiting for all sockets instead, so a ready socket can go unnoticed while a core is idle.
//!
//! The threads last as long as the process, because the look-ups that they start serve later forwarders too.

use std::future::pending;
use std::io;
use std::num::NonZero;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tokio::runtime::{Builder, Handle};

/// There is one thread for each core, up to this number. Each takes four of the descriptors that a router reserves.
const THREADS_MAX: usize = 8;

static THREADS: LazyLock<Vec<Handle>> = LazyLock::new(start_all);
static TURN: AtomicUsize = AtomicUsize::new(0);

/// Returns the runtime of each thread in turn. If no thread could be started, it returns the caller's runtime.
pub(super) fn next() -> Handle {
    if THREADS.is_empty() {
        return Handle::current();
    }
    let turn = TURN.fetch_add(1, Ordering::Relaxed);
    THREADS[turn % THREADS.len()].clone()
}

fn start_all() -> Vec<Handle> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let mut threads = Vec::new();
    for _ in 0..cores.min(THREADS_MAX) {
        match start() {
            Ok(thread) => threads.push(thread),
            Err(error) => tracing::warn!(%error, "cannot start a thread for the forwarders; they use fewer cores"),
        }
    }
    threads
}

fn start() -> io::Result<Handle> {
    // The runtime is never dropped. Dropping it after a failure would panic, because the caller is an async task.
    let runtime = Box::leak(Box::new(Builder::new_current_thread().enable_all().build()?));
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("forwarder".to_owned())
        .spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}
