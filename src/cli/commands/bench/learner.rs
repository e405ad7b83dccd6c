//! Changes the list twice for `bench fanout`: adds a learner, and removes it again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Barrier, oneshot};
use tokio::time::sleep;

use super::clients::Clients;
use crate::arguments::Reach;
use crate::commands::membership::carry_out;
use crate::commands::reach::{CHANGE_MAX, within};
use crate::failure::Failure;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, ChangeRequest};

/// Time between both changes, in which the first list reaches all routers and they acknowledge it.
const MEMBER_FOR: Duration = Duration::from_secs(2);

/// Whether both changes were made.
pub(super) struct Outcome {
    peer: Endpoint,
    ended: oneshot::Receiver<Result<(), Failure>>,
}

impl Outcome {
    pub(super) fn check(mut self) -> Result<(), Failure> {
        let interrupted = |_| Err(may_remain(Failure::new("a signal ended the change"), &self.peer));
        self.ended.try_recv().unwrap_or_else(interrupted)
    }
}

/// Begins when all sessions have arrived at `opened`. Once begun, it outlasts the end of the measurement.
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
        stop.run_until_cancelled(opened.wait()).await.ok_or_else(|| {
            Failure::new("the learner was not added, because not all sessions were open in time")
                .hint("see the failures, or give more time with --for")
        })?;
        let added = change(Change::Add(AddMember { peer: peer.to_string() }), &reach).await;
        let id = added.map_err(|why| why.doing(format!("cannot add the learner at {peer}")))?;
        stop.run_until_cancelled(sleep(MEMBER_FOR)).await;
        let removed = change(Change::Remove(id), &reach).await;
        removed.map(drop).map_err(|why| may_remain(why, &peer))
    };
    (async move { drop(end.send(changes.await)) }, outcome)
}

/// Returns the id of the changed member.
async fn change(change: Change, reach: &Reach) -> Result<u64, Failure> {
    let request = ChangeRequest {
        change: Some(change),
        ..ChangeRequest::default()
    };
    let done = within(reach.deadline_or(CHANGE_MAX), carry_out(request, reach, |_| {}));
    Ok(done.await?.member)
}

fn may_remain(why: Failure, peer: &Endpoint) -> Failure {
    why.doing(format!("the learner at {peer} may still be a member"))
        .hint("remove it with `pilothouse cluster remove`; `pilothouse members` shows its id")
}
