//! Finds out why a server ignores a connection's bytes: either the server's host is lost, or the router's own link is.
//!
//! In a trace, the router probes the server with new connections, and also the other servers of the service that are
//! not on the router's host. The caller decides from the result whether to reset the stalled connections.
//!
//! Terms: trace in `balancer/rules/silence.rs`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::sockets;
use super::target::Target;
use pilothouse_balancer_rules::silence::{Path, TRACE_TIMEOUT};

/// Time between two probes of the server. The other servers are probed only after the first interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Another server must accept a connection within this time. It is shorter than `TRACE_TIMEOUT`, so that the silent
/// server still gets further probes if the router's link has only just returned.
const ALTERNATIVE_TIMEOUT: Duration = Duration::from_millis(4_500);

/// Returns `Path::Open` as soon as the host of `server` answers, if only with a refusal. Otherwise it returns after
/// `TRACE_TIMEOUT`: `Path::HostLost` if another of the `listed` servers has accepted a connection, and `Path::Closed`
/// if none has.
pub(super) async fn trace(server: SocketAddr, listed: Vec<Arc<Target>>) -> Path {
    let answers = async |nth| {
        sleep(PROBE_INTERVAL * nth).await;
        sockets::answers(server).await
    };
    let connects = async |target: Arc<Target>| {
        sleep(PROBE_INTERVAL).await;
        let addresses = target.resolve().await.unwrap_or_default();
        // An address of this host says nothing about its link.
        let others = addresses
            .into_iter()
            .filter(|at| *at != server && !sockets::is_own(at.ip()));
        any(others.map(async |at| sockets::probe(at).await.is_ok())).await
    };
    let is_silent = async {
        let has_alternative = timeout(ALTERNATIVE_TIMEOUT, any(listed.into_iter().map(connects)));
        let (has_alternative, ()) = tokio::join!(has_alternative, sleep(TRACE_TIMEOUT));
        if has_alternative == Ok(true) {
            Path::HostLost
        } else {
            Path::Closed
        }
    };
    tokio::select! {
        true = any((0..TRACE_TIMEOUT.as_secs() as u32).map(answers)) => Path::Open,
        path = is_silent => path,
    }
}

/// Runs the futures at once, until one of them returns true.
pub(super) fn any(futures: impl Iterator<Item = impl Future<Output = bool>>) -> impl Future<Output = bool> {
    futures.collect::<FuturesUnordered<_>>().any(std::future::ready)
}
