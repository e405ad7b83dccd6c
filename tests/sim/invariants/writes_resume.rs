//! However long a fault has lasted, a leader writes soon after the last disk or link has recovered.

use std::time::Duration;

use futures::future::select_all;
use tokio::time::Instant;

use crate::clients;
use crate::clock::until;
use crate::daemon::Daemon;
use crate::world::World;

pub(crate) const AFTER_RECOVERY: Duration = Duration::from_secs(10);
pub(crate) const AFTER_LOST_SUCCESSOR: Duration = Duration::from_secs(5);

/// With a voter of an older version, only the bound of [`until`] applies.
pub(crate) async fn demand(world: &World, voters: &[&Daemon], within: Duration) {
    let began = Instant::now();
    let write = async |voter: &&Daemon| until("a write", async || clients::write(world, voter).await).await;
    select_all(voters.iter().map(|voter| Box::pin(write(voter)))).await;
    let gap = began.elapsed();
    if voters
        .iter()
        .any(|voter| voter.binary.get() != world.plan.choices.binary)
    {
        return world.record().count("writes resumed with an older voter", 1);
    }
    assert!(gap <= within, "liveness: no write for {gap:?} after the fault");
    let seconds = gap.as_secs() + 1;
    world
        .record()
        .count(format!("writes resumed within {seconds:2} s of {within:?}"), 1);
}
