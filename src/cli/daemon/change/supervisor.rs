//! Whether this process may leave its work to another. Most supervisors would take that for the end of the service.

use std::os::unix::process::parent_id;

/// Names of their processes, as the kernel shortens them.
const SUPERVISORS: &str =
    "catatonit docker-init dumb-init runsv s6-supervise supervise supervise-daemo supervisord tini";

/// Why it may not; `None` if it may.
pub(super) fn objection(exits_with_parent: bool) -> Option<String> {
    let own = std::process::id();
    let variable = |name| std::env::var(name).ok();
    let parent = std::fs::read_to_string(format!("/proc/{}/comm", parent_id())).unwrap_or_default();
    let is_main = variable("SYSTEMD_EXEC_PID") == Some(own.to_string());
    let who = if own == 1 {
        "it is process 1, so its container"
    } else if is_main && variable("NOTIFY_SOCKET").is_none() {
        "its unit lacks Type=notify, so systemd"
    } else if SUPERVISORS.split(' ').any(|name| name == parent.trim()) {
        parent.trim()
    } else if exits_with_parent || variable("SUPERVISOR_ENABLED").is_some() {
        "its supervisor"
    } else {
        return None;
    };
    Some(format!(
        "{who} would end the service when this process leaves: reload it, or restart it"
    ))
}
