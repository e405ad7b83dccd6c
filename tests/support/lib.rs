//! What the integration tests share: clusters of real processes and in this process, networks, certificates and waits.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

use std::fmt;
use std::future::Future;
use std::time::Duration;

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::Timing;
use pilothouse_raft::{ChangeError, Node, ProposeError};
use tokio::time::{Instant, sleep};

pub mod application;
pub mod cli;
pub mod clocks;
pub mod controllers;
pub mod fleet;
pub mod frozen;
pub mod http;
pub mod network;
pub mod pki;
pub mod ports;
pub mod probe;
pub mod process;
pub mod raft;
pub mod storage;
pub mod terminal;
pub mod turns;

/// First pause between two checks of a condition. It doubles, because a check may start the binary.
pub const POLL: Duration = Duration::from_millis(20);
pub const POLL_MAX: Duration = Duration::from_millis(500);
/// Longest wait for anything that takes a moment: an election, a join, a restart on a loaded machine.
pub const SOON: Duration = Duration::from_secs(30);
/// The timeouts of test clusters: no stall of a busy machine ends this lease, or causes an election.
pub const STEADY: Timing = Timing {
    heartbeat_ms: 300,
    election_min_ms: 1_500,
    election_max_ms: 3_000,
};

/// Waits until `condition` returns a value, or fails with its last error.
pub async fn eventually<T, E, F>(what: &str, within: Duration, mut condition: impl FnMut() -> F) -> T
where
    E: fmt::Display,
    F: Future<Output = Result<T, E>>,
{
    let began = Instant::now();
    let mut pause = POLL;
    loop {
        match condition().await {
            Ok(value) => return value,
            Err(why) if began.elapsed() >= within => panic!("not within {within:?}: {what}; last seen: {why}"),
            Err(_) => sleep(pause).await,
        }
        pause = POLL_MAX.min(2 * pause);
    }
}

/// `Ok` if the condition holds, otherwise a description of the actual state.
pub fn expect(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

/// Waits until a leader has begun to transfer leadership: from then on it refuses reads.
pub async fn hands_over(leader: &Node) {
    eventually("the leader hands over", SOON, async || {
        let read = leader.read_barrier(SOON).await;
        expect(matches!(read, Err(ProposeError::NotLeader { .. })), || {
            format!("{read:?}")
        })
    })
    .await;
}

/// Begins a transfer, and pauses it once the successor has answered. Awaiting the result sends the request.
pub async fn prepared_transfer(leader: &Node, to: ControllerId) -> impl Future<Output = Result<(), ChangeError>> {
    let mut transfer = leader.transfer_leadership(to);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(transfer.as_mut().poll(&mut context).is_pending());
    let asked = Some(tokio::time::Instant::now());
    let answered = leader.await_status(|status| status.members[&to].contact >= asked);
    tokio::time::timeout(SOON, answered).await.unwrap();
    transfer
}
