//! P8: no file stops a router. A controller also starts after every loss of power, and with a damaged snapshot.

use std::process::ExitStatus;

/// Of a process that gets SIGTERM before it has a handler.
const TERMINATED: i32 = 128 + 15;

pub(crate) fn check(daemon: &str, status: ExitStatus, asked_to_stop: bool, excused: bool) {
    let obeyed = asked_to_stop && matches!(status.code(), Some(0 | TERMINATED) | None);
    assert!(obeyed || excused, "P8 keeps running: {daemon} ended with {status}");
}
