//! Connects to an endpoint. Tries its addresses 250 ms apart, alternating IPv6 and IPv4 (RFC 8305). The first one whose
//! handshake succeeds wins, so an address with the wrong process behind it does not block the right one.
//!
//! The last good addresses of a name are tried too, in case the nameservers fail or are slow.
//!
//! Terms: last good addresses in `net/lib.rs`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::error::{AddressFailure, DialError, Stage};
use super::resolver::{ADDRESSES_MAX, LookupState, Resolver};
use super::stagger::{self, Schedule};
use pilothouse_domain::endpoint::Endpoint;

/// Timeout of one address, including the handshake. It leaves room for one lost SYN, which is repeated after 1 s.
pub const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between attempts, as RFC 8305 recommends.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// After this time the last good addresses are tried while the look-up still runs. Healthy nameservers answer sooner.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(500);

/// What must succeed on a TCP connection before it counts, such as a TLS handshake. An error names the failed stage and
/// the reason.
pub type Handshake<T> = Arc<dyn Fn(TcpStream) -> BoxFuture<'static, Result<T, (Stage, String)>> + Send + Sync>;

/// Connects to `to`. `within` is the timeout of each address; the look-up of the name has its own.
///
/// # Errors
/// [`DialError`] with one failure for each address, at the latest after
/// [`RESOLVE_MS_MAX`](super::resolver::RESOLVE_MS_MAX) plus the timeouts of all addresses.
pub async fn connect<T>(
    resolver: &Resolver,
    to: &Endpoint,
    within: Duration,
    handshake: Handshake<T>,
) -> Result<T, DialError> {
    let port = to.port();
    let attempt = |address: IpAddr| {
        let handshake = Arc::clone(&handshake);
        async move {
            try_address(SocketAddr::new(address, port), within, &handshake)
                .await
                .map(|won| (won, address))
        }
    };
    let schedule = Schedule {
        interval: ATTEMPT_INTERVAL,
        concurrent_max: ADDRESSES_MAX,
    };
    if let Some(address) = to.address() {
        let only = attempt(address).await.map(|(won, _)| won);
        return only.map_err(|failure| DialError::Unreached {
            failures: vec![failure],
            unresolved: None,
        });
    }
    let name = to.name_to_resolve();
    let progress = resolver.resolve(&name);
    let addresses = Addresses::new(progress.clone(), resolver.last_good(&name));
    let arriving = stream::unfold(addresses, |mut addresses: Addresses| async move {
        let next = addresses.next().await?;
        Some((next, addresses))
    });
    match stagger::first(Box::pin(arriving.map(attempt)), schedule).await {
        Ok(((won, address), _)) => {
            // The resolved addresses become the last good ones, if the address that has won is among them.
            resolver.store_last_good(&name, address, &progress.borrow().addresses);
            Ok(won)
        }
        Err(failures) => {
            let unresolved = match &*progress.borrow() {
                LookupState {
                    outcome: Some(Err(why)),
                    ..
                } => Some(why.clone()),
                LookupState {
                    outcome: None,
                    addresses,
                    ..
                } if addresses.is_empty() => Some("the look-up was cancelled".to_owned()),
                _ => None,
            };
            match unresolved {
                Some(reason) if failures.is_empty() => Err(DialError::Unresolved { name, reason }),
                unresolved => Err(DialError::Unreached { failures, unresolved }),
            }
        }
    }
}

/// Opens a TCP connection to one address, without a timeout.
pub async fn connect_to(at: SocketAddr) -> io::Result<TcpStream> {
    let socket = if at.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    let stream = socket.connect(at).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn try_address<T>(at: SocketAddr, within: Duration, handshake: &Handshake<T>) -> Result<T, AddressFailure> {
    let failed = |stage, reason| AddressFailure {
        at,
        stage,
        reason,
        hangs: false,
    };
    let silent = |stage| failed(stage, format!("no answer within {} ms", within.as_millis()));
    let began = Instant::now();
    let stream = match timeout(within, connect_to(at)).await {
        Ok(connected) => connected.map_err(|why| failed(Stage::Connect, why.to_string()))?,
        Err(_) => return Err(silent(Stage::Connect)),
    };
    match timeout(within.saturating_sub(began.elapsed()), handshake(stream)).await {
        Ok(outcome) => outcome.map_err(|(stage, reason)| failed(stage, reason)),
        Err(_) => {
            // The certificates of a TLS handshake are the first packets of full size, so a wrong MTU shows here.
            let mut failure = silent(Stage::Tls);
            failure.reason += ", although TCP connects: unless that process hangs, check the MTU of the path";
            failure.hangs = true;
            Err(failure)
        }
    }
}

/// The addresses of a name in the order in which they are tried. Resolved addresses come first, as they arrive; the
/// last good ones follow once the look-up is late or has ended.
struct Addresses {
    progress: watch::Receiver<LookupState>,
    /// The last good addresses.
    remembered: Vec<IpAddr>,
    /// The addresses that `next` has returned so far.
    given: Vec<IpAddr>,
    /// When the look-up counts as late.
    late: Instant,
}

impl Addresses {
    fn new(progress: watch::Receiver<LookupState>, remembered: Vec<IpAddr>) -> Self {
        Self {
            progress,
            remembered,
            given: Vec::new(),
            late: Instant::now() + LATE_AFTER,
        }
    }

    async fn next(&mut self) -> Option<IpAddr> {
        while self.given.len() < ADDRESSES_MAX {
            // A look-up whose runtime has shut down is closed without an outcome.
            let closed = self.progress.has_changed().is_err();
            let (resolved, is_over) = {
                let progress = self.progress.borrow_and_update();
                let resolved = choose(&progress.addresses, &self.given);
                (resolved, closed || progress.outcome.is_some())
            };
            let late = Instant::now() >= self.late;
            let remembered = || choose(&self.remembered, &self.given).filter(|_| is_over || late);
            if let Some(address) = resolved.or_else(remembered) {
                self.given.push(address);
                return Some(address);
            }
            if is_over {
                return None;
            }
            tokio::select! {
                _ = self.progress.changed() => {}
                () = sleep_until(self.late), if !late => {}
            }
        }
        None
    }
}

/// The next address that is not in `given`, alternating between the families and starting with IPv6.
pub(super) fn choose(addresses: &[IpAddr], given: &[IpAddr]) -> Option<IpAddr> {
    let wants_ipv6 = given.last().is_none_or(IpAddr::is_ipv4);
    let left = || addresses.iter().copied().filter(|address| !given.contains(address));
    left()
        .find(|address| address.is_ipv6() == wants_ipv6)
        .or_else(|| left().next())
}
