//! Finds the moment from which a cluster works.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::call::Call;
use crate::transport::Authority;

const TRY_INTERVAL: Duration = Duration::from_millis(10);
/// A call that waits for a leader is given up after this time. Others are tried meanwhile.
const TRY_TIMEOUT: Duration = Duration::from_millis(300);
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const TRIES_MAX: u64 = 12_000;

/// Tries a call at regular intervals, on one member after the other, until one call succeeds. Each try uses the next
/// record, because Pilothouse limits the registrations of a single router.
pub(crate) async fn success(call: Call, members: &[SocketAddr], record: u64, authority: &Authority) -> io::Result<()> {
    let mut requests = (record..record + TRIES_MAX).zip(members.iter().copied().cycle());
    let mut tries = JoinSet::new();
    let mut ticks = interval(TRY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some(succeeded) = tries.join_next() => {
                if succeeded? {
                    return Ok(());
                }
            }
            _ = ticks.tick() => {
                let Some((record, member)) = requests.next() else {
                    return Err(io::Error::other(format!("none of {TRIES_MAX} calls succeeded")));
                };
                // One handshake at a time: more would keep a slow member from answering any call in time.
                let transport = authority.router(record)?;
                let Ok(Ok(link)) = timeout(OPEN_TIMEOUT, transport.open(member, call.path())).await else {
                    continue;
                };
                tries.spawn(async move {
                    let response = timeout(TRY_TIMEOUT, link.call_once(&call.request(record))).await;
                    matches!(response, Ok(Ok(response)) if call.succeeded(&response))
                });
            }
        }
    }
}
