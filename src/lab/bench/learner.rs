//! Changes the list twice for `bench fanout`: adds a learner, and removes it again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Barrier, oneshot};
use tokio::time::sleep;

use super::clients::Clients;
use pilothouse_console::flags::Reach;
use pilothouse_console::membership_change::carry_out;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{CHANGE_MAX, within};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, ChangeRequest};

/// Time after each change, in which its list reaches all routers and they acknowledge it.
const LIST_SPREADS_WITHIN: Duration = Duration::from_secs(2);
const MORE_TIME: &str = "unless you stopped it: see the failures, or give more time with --for";

/// Receives the result of the task that `add_and_remove` returns.
pub(super) struct Outcome {
    peer: Endpoint,
    ended: oneshot::Receiver<Result<(), Failure>>,
}

impl Outcome {
    /// Returns the task's result without waiting, so call it after the measurement. The result is missing if a signal
    /// has ended the wait for the task.
    pub(super) fn check(mut self) -> Result<(), Failure> {
        match self.ended.try_recv() {
            Ok(result) => result,
            Err(_) => Err(may_remain(Failure::new("a signal ended the change"), &self.peer)),
        }
    }
}

/// Returns the task that makes both changes, and its outcome. The task begins when all sessions have arrived at the
/// barrier `opened`, and it ends the measurement when it is done. If the measurement ends first, the task still removes
/// a learner that it has added.
pub(super) fn add_and_remove(
    clients: Arc<Clients>,
    opened: Arc<Barrier>,
    peer: Endpoint,
    reach: Reach,
) -> (impl Future<Output = ()>, Outcome) {
    let (end, ended) = oneshot::channel();
    let outcome = Outcome {
        peer: peer.clone(),
        ended,
    };
    let changes = async move {
        let stop = &clients.load.stop;
        let _ends_the_measurement = stop.drop_guard_ref();
        let too_short = |what| Failure::new(format!("the measurement ended before {what}")).hint(MORE_TIME);
        let all_open = stop.run_until_cancelled(opened.wait()).await;
        all_open.ok_or_else(|| too_short("all sessions were open, so nothing was changed"))?;
        let added = change(Change::Add(AddMember { peer: peer.to_string() }), &reach).await;
        let id = added.map_err(|why| why.doing(format!("no confirmation that the learner at {peer} was added")))?;
        stop.run_until_cancelled(sleep(LIST_SPREADS_WITHIN)).await;
        let removed = change(Change::Remove(id), &reach).await;
        removed.map_err(|why| may_remain(why, &peer))?;
        let spread = stop.run_until_cancelled(sleep(LIST_SPREADS_WITHIN)).await;
        spread.ok_or_else(|| too_short("both lists had spread; the learner is removed"))
    };
    (async move { drop(end.send(changes.await)) }, outcome)
}

/// Returns the id of the changed member.
async fn change(change: Change, reach: &Reach) -> Result<u64, Failure> {
    let request = ChangeRequest {
        change: Some(change),
        wait: false,
        // The removal cannot strand a router, because each list with the learner also names the other members. So
        // offline routers must not delay it.
        accept_stranded_routers: true,
        voters_min: 0,
    };
    let done = within(reach.deadline_or(CHANGE_MAX), carry_out(request, reach, |_| {}));
    Ok(done.await?.member)
}

fn may_remain(why: Failure, peer: &Endpoint) -> Failure {
    why.doing(format!("the learner at {peer} may still be a member"))
        .hint("remove it with `pilothouse cluster remove`; `pilothouse members` shows its id")
}
