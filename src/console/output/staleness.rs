//! Warnings and errors for responses that may be outdated.
//!
//! The `View` of a response says which controller has responded, and in which state. That controller is *outside* the
//! cluster if it was removed, or if it is blank.
//!
//! Terms: founder in `guide/concepts.md`; blank in `raft/node/mod.rs`.

use super::console::{Console, Tone};
use super::failure::Failure;
use super::text::listed;
use super::view::View;
use pilothouse_proto::admin::StatusResponse;
use pilothouse_rpc::view::Respondent;

/// Hint that leads to a current response.
const ELSEWHERE: &str = "name the cluster's other controllers with --endpoint, or in the file of --config";

/// Prints a note if the data in a response may be outdated.
pub fn warn(view: &View, console: Console) {
    let Some(mut warning) = view.warning() else { return };
    // Only a controller outside the cluster gets this hint. If a member has no leader, the other controllers are
    // usually down, so naming them would not help.
    if view.is_outside() {
        warning += &format!("; {ELSEWHERE}");
    }
    console.note(&format!("{} {warning}", console.err_paint(Tone::Doubtful, "note:")));
}

/// Rejects a response of a founder that still waits for its cluster to form, with the reason.
pub fn check_formed(status: &StatusResponse) -> Result<(), Failure> {
    match &status.founding_obstacle {
        Some(obstacle) => Err(Failure::new(&obstacle.message).hint(&obstacle.hint)),
        None => Ok(()),
    }
}

/// Rejects a response of a controller that is not a member of a cluster.
pub fn check(view: &View) -> Result<(), Failure> {
    if !view.is_outside() {
        return Ok(());
    }
    Err(
        Failure::new("no member of a cluster responded").hint(match Respondent::from_name(view.respondent) {
            Respondent::Blank => {
                "start all controllers of a new cluster; a later controller needs an invitation, or \
                 `pilothouse cluster add`"
            }
            _ => ELSEWHERE,
        }),
    )
}

/// Prints a note if some controllers did not report which routers are connected to them.
pub fn warn_of_gaps(unreachable: &[u64], console: Console) {
    if !unreachable.is_empty() {
        let label = console.err_paint(Tone::Doubtful, "note:");
        let (controllers, them) = match unreachable {
            [one] => (format!("controller {one}"), "it"),
            several => (format!("controllers {}", listed(several)), "them"),
        };
        console.note(&format!(
            "{label} the sessions of {controllers} are unknown: routers connected to {them} may appear as disconnected"
        ));
    }
}
