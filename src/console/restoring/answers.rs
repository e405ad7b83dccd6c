//! Decides whether the controllers that still answer forbid a restore. `cluster restore` and the restoring host each
//! ask in their own way, and share this decision.

use std::time::Duration;

use crate::output::console::Console;
use crate::output::failure::Failure;
use pilothouse_domain::ids::ClusterId;

/// All controllers are asked at once, so the lost hosts delay a restore by this time in total.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

const INSTEAD_OF_A_RESTORE: &str = "a restore would discard all changes since the snapshot\n\
    if the cluster has a leader, replace only the lost controllers\n\
    if it has none, run `pilothouse controller recover` on a surviving controller's host, which keeps its data\n\
    to restore all the same, stop those controllers, or add --despite-answers; `pilothouse help recovery` explains each way";

/// A controller with a certificate from the operator's CA, which belongs to a cluster.
#[derive(Debug, Clone)]
pub struct LivingController {
    /// What was observed, as in `controller 2 answers at https://10.0.0.2:7001`.
    pub sign: String,
    /// `None` if the controller did not name its cluster, which may then be the snapshot's.
    pub cluster: Option<ClusterId>,
}

/// Fails if a controller of `cluster`, the snapshot's cluster, may still run. That includes a controller in another
/// epoch, which a recovery or a restore begins. With `despite_answers`, it warns instead. Controllers of other clusters
/// cause a warning.
pub fn judge(
    answers: &[LivingController],
    cluster: ClusterId,
    despite_answers: bool,
    console: Console,
) -> Result<(), Failure> {
    let mut signs = Vec::new();
    for answer in answers {
        match answer.cluster {
            Some(other) if other != cluster => console.note(&format!(
                "warning: {}, and belongs to another cluster than the snapshot, {other}; check that this is the right \
                 snapshot, and stop that controller if it was started by mistake",
                answer.sign
            )),
            _ => signs.push(answer.sign.as_str()),
        }
    }
    if signs.is_empty() {
        return Ok(());
    }
    let message = format!("the snapshot's cluster still runs: {}", signs.join(", "));
    if despite_answers {
        console.note(&format!(
            "warning: {message}; stop those controllers, because routers that use them do not look for the restored cluster"
        ));
        return Ok(());
    }
    Err(Failure::new(message).hint(INSTEAD_OF_A_RESTORE))
}
