//! The parts of messages that depend on the fields of an event, and the hints that several events share.

use crate::events::subject::Subject;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::counted;

pub(super) const OVERTAKEN: &str =
    "no action needed: a newer list overtook the offer, and the slower controller will receive it too";
pub(super) const LEARNED_BY_ALL: &str = "no action needed: controllers and routers learn of it automatically";
pub(super) const AWAIT_A_CONTROLLER: &str =
    "no action needed if a controller answers soon; otherwise run `pilothouse status` on the router's host";
pub(super) const REGAIN_THE_MAJORITY: &str = "routers keep forwarding; first start the controllers that are down, or \
    repair the network between them; only if they are lost for good, follow `pilothouse help recovery`";

/// The words before the address of a list's sender; empty if only its address is known.
pub(super) fn named(sender: &Subject) -> String {
    if let Subject::Address(_) = sender {
        String::new()
    } else {
        format!("{sender} at ")
    }
}

pub(super) fn led_before(controller: Option<ControllerId>) -> String {
    controller
        .map(|id| format!("; controller {id} led before"))
        .unwrap_or_default()
}

/// The end of "controller list … was published". `routers` is the number of sessions, of which a router has several,
/// and `behind` is the number of sessions that have not acknowledged the list.
pub(super) fn acknowledged(routers: u64, behind: u64) -> String {
    match (routers, behind) {
        (0, _) => "; no router is connected".to_owned(),
        (1, 0) => ", and acknowledged on the one router session".to_owned(),
        (_, 0) => format!(", and acknowledged on all {routers} router sessions"),
        _ => format!(
            "; it is not acknowledged on {behind} of {}",
            counted(routers, "router session")
        ),
    }
}

/// `held` is the version of the list that the router has, if any.
pub(super) fn in_use(held: Option<&str>) -> String {
    match held {
        Some(version) => format!("the list stays in use (version {version})"),
        None => "there is no list yet".to_owned(),
    }
}

/// The end of "a certificate …". `within` is a text such as `within 7 days`, and `over` means that it has expired.
pub(super) fn expiry(within: &str, over: bool) -> String {
    if over {
        "has expired: peers reject it".to_owned()
    } else {
        format!("expires {within}")
    }
}

/// The middle of "controller … runs this cluster … in epoch …". `epoch` is that of the other controller; `None` if that
/// controller only says that this one was removed.
pub(super) fn elsewhere(epoch: Option<u32>, own: u32) -> String {
    match epoch {
        Some(epoch) if epoch == own => "a second time, from another restore or recovery, also".to_owned(),
        Some(epoch) => format!("in epoch {epoch}, this controller is"),
        None => "without this controller, which is".to_owned(),
    }
}

pub(super) fn unanswered(silent: &[ControllerId]) -> String {
    match silent {
        [] => String::new(),
        [id] => format!("; no answer from controller {id}"),
        ids => format!("; no answer from controllers {}", listed(ids)),
    }
}

pub(super) fn listed(controllers: &[ControllerId]) -> String {
    let ids: Vec<_> = controllers.iter().map(ToString::to_string).collect();
    if ids.is_empty() {
        "none".to_owned()
    } else {
        ids.join(", ")
    }
}

/// The end of "… which the cluster does not list".
pub(super) fn unlisted(command: Option<&str>) -> String {
    match command {
        Some(command) => format!(": run `{command}`"),
        None => ", and where it does not reach itself".to_owned(),
    }
}

/// What is left on a disk.
pub(super) fn room(free_mib: u64, free_inodes: Option<u64>) -> String {
    match free_inodes {
        Some(inodes) => format!("{free_mib} MiB and only {}", counted(inodes, "inode")),
        None => format!("{free_mib} MiB"),
    }
}
