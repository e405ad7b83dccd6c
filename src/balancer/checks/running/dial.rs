//! Reaches a server as a router's forwarder (its TCP proxy) does, so that a check tests what routers dial.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::stream;
use tokio::time::timeout;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::services::Address;
use pilothouse_net::ServerName;
use pilothouse_net::stagger::{self, Schedule};

/// The timeout of a probe, which leaves room for one lost SYN. The look-up of a name may take as long again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How the IP addresses of a name are tried.
const ADDRESSES: Schedule = Schedule {
    interval: Duration::from_millis(250),
    concurrent_max: 4,
};

/// Succeeds if the address accepts connections. The server's application does not see the probe. An unknown name fails
/// with `ErrorKind::Other`.
pub async fn probe(address: &Address) -> io::Result<()> {
    let probing = first(address.endpoint(), |at| pilothouse_net::probe(at, PROBE_TIMEOUT));
    timeout(2 * PROBE_TIMEOUT, probing).await?
}

/// Tries the IP addresses of an endpoint until one succeeds.
pub(super) async fn first<T, F>(to: &Endpoint, attempt: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let name = ServerName::of(to);
    let ips = match &name {
        Some(name) => name.addresses().await.map_err(io::Error::other)?,
        None => Vec::from_iter(to.address()),
    };
    let attempts: Vec<_> = ips.into_iter().map(|ip| attempt((ip, to.port()).into())).collect();
    match stagger::first(stream::iter(attempts), ADDRESSES).await {
        Ok((first, _)) => Ok(first),
        Err(mut errors) => {
            // The name may lead to other addresses by now. `doubt` brings its next look-up forward.
            name.iter().for_each(ServerName::doubt);
            Err(errors.pop().unwrap_or_else(|| ErrorKind::NotFound.into()))
        }
    }
}
