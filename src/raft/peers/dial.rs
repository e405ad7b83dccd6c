//! Connects to other controllers. Knows neither Raft nor the membership.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Uri};

use pilothouse_domain::controller_list::ENDPOINTS_PER_CONTROLLER_MAX;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::ControllerId;
use pilothouse_net::stagger::{self, Schedule};
use pilothouse_net::{Handshake, Resolver};

/// Timeout of a connection to one IP address, without resolving its name. Long enough for one lost SYN, which is
/// repeated after 1 s.
pub const DIAL_MS_MAX: u64 = 1_500;
/// Delay before the next address of a member is tried in parallel. After a failure it is tried at once.
const NEXT_ADDRESS_MS: u64 = 250;
/// Interval of HTTP/2 pings on silent connections, including idle ones. They detect peers that vanished.
pub const KEEPALIVE_MS: u64 = 2_000;
/// A connection is closed if a ping gets no response for this long.
pub const KEEPALIVE_TIMEOUT_MS: u64 = 2_000;

/// A byte stream between two controllers.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

pub type DialFuture = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send>>;

pub trait Dial: std::fmt::Debug + Send + Sync + 'static {
    /// Connects to an endpoint, within a deadline of its own. With TLS, the certificate there must be that of `expected`,
    /// if given.
    fn dial(&self, to: &Endpoint, expected: Option<ControllerId>) -> DialFuture;
}

/// Connects by plain TCP, without any verification.
#[derive(Debug, Clone, Copy)]
pub struct Tcp;

impl Dial for Tcp {
    fn dial(&self, to: &Endpoint, _: Option<ControllerId>) -> DialFuture {
        let to = to.clone();
        Box::pin(async move {
            if to.scheme() == Scheme::Tls {
                let reason = "https:// needs a certificate, and this controller has none";
                return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
            }
            let handshake: Handshake<TcpStream> = Arc::new(|stream| Box::pin(async move { Ok(stream) }));
            let within = Duration::from_millis(DIAL_MS_MAX);
            let stream = pilothouse_net::connect(Resolver::system(), &to, within, handshake).await?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}

/// Returns the current addresses of a member. Called for each connection, because the membership may have changed.
pub type Addresses = Arc<dyn Fn() -> Vec<Endpoint> + Send + Sync>;

/// A channel that connects on first use, and again whenever the connection is lost, to the first address that responds.
pub fn channel(dialer: Arc<dyn Dial>, expected: Option<ControllerId>, addresses: Addresses) -> Channel {
    endpoint().connect_with_connector_lazy(Connector {
        dialer,
        expected,
        addresses,
    })
}

fn endpoint() -> tonic::transport::Endpoint {
    // The connector ignores this address; it only gives requests an authority.
    tonic::transport::Endpoint::from_static("http://peer.pilothouse.invalid")
        .http2_keep_alive_interval(Duration::from_millis(KEEPALIVE_MS))
        .keep_alive_timeout(Duration::from_millis(KEEPALIVE_TIMEOUT_MS))
        .keep_alive_while_idle(true)
        .tcp_nodelay(true)
}

#[derive(Clone)]
struct Connector {
    dialer: Arc<dyn Dial>,
    expected: Option<ControllerId>,
    addresses: Addresses,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self {
            dialer,
            expected,
            addresses,
        } = self.clone();
        Box::pin(async move { connect_to_any(&*dialer, expected, addresses()).await.map(TokioIo::new) })
    }
}

/// A channel to one address that is already connected, so that connecting takes no time from the requests.
pub(crate) async fn connected(
    dialer: &Arc<dyn Dial>,
    expected: Option<ControllerId>,
    at: &Endpoint,
) -> io::Result<Channel> {
    let stream = Mutex::new(Some(dialer.dial(at, expected).await?));
    let dialer = Arc::clone(dialer);
    let at = at.clone();
    let connector = tower::service_fn(move |_| {
        // The first use takes the open stream. Only a later use runs the future that dials again.
        let opened = stream.lock().take();
        let dialing = dialer.dial(&at, expected);
        async move {
            match opened {
                Some(opened) => Ok(TokioIo::new(opened)),
                None => dialing.await.map(TokioIo::new),
            }
        }
    });
    Ok(endpoint().connect_with_connector_lazy(connector))
}

async fn connect_to_any(
    dialer: &dyn Dial,
    expected: Option<ControllerId>,
    addresses: Vec<Endpoint>,
) -> io::Result<Box<dyn Io>> {
    let attempts = addresses.into_iter().map(|address| {
        let dialing = dialer.dial(&address, expected);
        async move { dialing.await.map_err(|reason| format!("{address}: {reason}")) }
    });
    let pace = Schedule {
        interval: Duration::from_millis(NEXT_ADDRESS_MS),
        concurrent_max: ENDPOINTS_PER_CONTROLLER_MAX,
    };
    let failures = match stagger::first(futures::stream::iter(attempts), pace).await {
        Ok((stream, _)) => return Ok(stream),
        Err(failures) if failures.is_empty() => "no address is known".to_owned(),
        Err(failures) => failures.join("; "),
    };
    Err(io::Error::new(io::ErrorKind::NotConnected, failures))
}
