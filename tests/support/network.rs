//! The network between the controllers of a test: real TCP connections that can be cut, healed and counted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_raft::network::dial::{Dial, DialFuture, Io, Tcp};
use pilothouse_tls::{Security, expect_controller};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Shared by all controllers of a test, each of which is identified by its peer port.
#[derive(Debug, Clone, Default)]
pub struct Network {
    state: Arc<Mutex<State>>,
}

/// A slow link: every byte is delayed, and the rate is limited.
#[derive(Debug, Clone, Copy)]
pub struct Distance {
    pub round_trip: Duration,
    /// For each direction of each connection.
    pub bytes_per_second: u32,
}

impl Distance {
    pub const fn of(round_trip_ms: u64) -> Self {
        Self {
            round_trip: Duration::from_millis(round_trip_ms),
            bytes_per_second: 100_000_000,
        }
    }
}

/// Most pieces in flight on a slow connection, each of at most [`PIECE_BYTES_MAX`].
const PIECES_UNDER_WAY_MAX: usize = 64;
const PIECE_BYTES_MAX: usize = 4 * 1024;

#[derive(Debug, Default)]
struct State {
    cut: BTreeSet<u16>,
    /// Ports whose responses are held back, with the connections that wait for them.
    held: BTreeMap<u16, Vec<Waker>>,
    /// Ports that receive nothing any more.
    deaf: BTreeSet<u16>,
    /// Pairs of ports that cannot connect to each other.
    separated: BTreeSet<(u16, u16)>,
    /// The distance of new connections.
    distance: Option<Distance>,
    open: Vec<([u16; 2], CancellationToken)>,
    /// The next connection to this port is cut once after this many bytes.
    cuts_after: BTreeMap<u16, u64>,
    /// Bytes that were sent to each port.
    carried: BTreeMap<u16, u64>,
    /// Connections to the first port are redirected to the second.
    redirected: BTreeMap<u16, u16>,
    /// Host names with which one port has dialed another, for successful and failed attempts.
    dials: BTreeMap<(u16, u16), Vec<String>>,
}

impl State {
    fn close(&mut self, is_cut: impl Fn(&[u16; 2]) -> bool) {
        self.open
            .extract_if(.., |(ends, _)| is_cut(ends))
            .for_each(|(_, handle)| handle.cancel());
    }
}

impl Network {
    /// The dialer of the controller at this peer port.
    pub fn dialer(&self, from: u16) -> Arc<dyn Dial> {
        self.dialer_over(Arc::new(Tcp), from)
    }

    pub fn tls_dialer(&self, security: Security, from: u16) -> Arc<dyn Dial> {
        self.dialer_over(Arc::new(Tls(security)), from)
    }

    fn dialer_over(&self, over: Arc<dyn Dial>, from: u16) -> Arc<dyn Dial> {
        Arc::new(Dialer {
            over,
            network: self.clone(),
            from,
        })
    }

    /// From now on, all new connections have this distance.
    pub fn set_distance(&self, distance: Distance) {
        self.state().distance = Some(distance);
    }

    /// Cuts the connections of this controller in both directions.
    pub fn cut(&self, port: u16) {
        let mut state = self.state();
        state.cut.insert(port);
        state.close(|ends| ends.contains(&port));
    }

    /// Cuts only the connections between these two controllers, for good.
    pub fn separate(&self, one: u16, other: u16) {
        let mut state = self.state();
        state.separated.extend([(one, other), (other, one)]);
        state.close(|ends| ends.contains(&one) && ends.contains(&other));
    }

    /// Lets only the first controller dial the second, for good.
    pub fn one_way(&self, from: u16, to: u16) {
        let mut state = self.state();
        state.separated.insert((to, from));
        state.close(|ends| *ends == [to, from]);
    }

    /// Delays the responses of this controller until they are released.
    pub fn hold_responses(&self, port: u16) {
        self.state().held.insert(port, Vec::new());
    }

    pub fn release_responses(&self, port: u16) {
        self.state()
            .held
            .remove(&port)
            .into_iter()
            .flatten()
            .for_each(Waker::wake);
    }

    /// Drops all requests to this controller, for good. Its connections stay open.
    pub fn drop_requests(&self, port: u16) {
        self.state().deaf.insert(port);
    }

    /// Heals the connections of this controller.
    pub fn heal(&self, port: u16) {
        self.state().cut.remove(&port);
    }

    /// Redirects new connections from one port to another, as after a wrong change in a name server. Open ones stay.
    pub fn redirect(&self, port: u16, to: u16) {
        self.state().redirected.insert(port, to);
    }

    /// Ends all redirects for new connections.
    pub fn correct_redirects(&self) {
        self.state().redirected.clear();
    }

    /// Cuts the next connection to this port after this many bytes. Later connections are not affected.
    pub fn cut_after(&self, port: u16, bytes: u64) {
        self.state().cuts_after.insert(port, bytes);
    }

    /// Whether the cut of [`Self::cut_after`] is still pending.
    pub fn will_cut(&self, port: u16) -> bool {
        self.state().cuts_after.contains_key(&port)
    }

    /// Number of bytes that were sent to this port.
    pub fn carried(&self, port: u16) -> u64 {
        self.state().carried.get(&port).copied().unwrap_or_default()
    }

    /// How often the controller at one peer port has dialed another.
    pub fn dials(&self, from: u16, to: u16) -> usize {
        self.hosts(from, to).len()
    }

    /// The host names or addresses of these dials.
    pub fn hosts(&self, from: u16, to: u16) -> Vec<String> {
        self.state().dials.get(&(from, to)).cloned().unwrap_or_default()
    }

    /// Resets the counts of dials.
    pub fn forget_dials(&self) {
        self.state().dials.clear();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

#[derive(Debug)]
struct Tls(Security);

impl Dial for Tls {
    fn dial(&self, to: &Endpoint, whom: Option<ControllerId>) -> DialFuture {
        let security = self.0.clone();
        let to = to.clone();
        Box::pin(async move {
            let dialed = security
                .dial_expecting(&to, crate::SOON, expect_controller(whom))
                .await?;
            Ok(Box::new(dialed.stream) as Box<dyn Io>)
        })
    }
}

#[derive(Debug)]
struct Dialer {
    over: Arc<dyn Dial>,
    network: Network,
    from: u16,
}

impl Dial for Dialer {
    fn dial(&self, to: &Endpoint, whom: Option<ControllerId>) -> DialFuture {
        let (over, network, from, mut to) = (self.over.clone(), self.network.clone(), self.from, to.clone());
        Box::pin(async move {
            let handle = CancellationToken::new();
            let distance = {
                let mut state = network.state();
                state
                    .dials
                    .entry((from, to.port()))
                    .or_default()
                    .push(to.host().to_string());
                if let Some(port) = state.redirected.get(&to.port()) {
                    to = format!("http://127.0.0.1:{port}").parse().unwrap();
                }
                if state.cut.contains(&from)
                    || state.cut.contains(&to.port())
                    || state.separated.contains(&(from, to.port()))
                {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "cut by the test"));
                }
                state.open.push(([from, to.port()], handle.clone()));
                state.distance
            };
            let inner = over.dial(&to, whom).await?;
            let inner = match distance {
                Some(distance) => stretched(inner, distance).await,
                None => inner,
            };
            let cut = Box::pin(handle.cancelled_owned());
            Ok(Box::new(Wire {
                inner,
                cut,
                network,
                to: to.port(),
                carried: 0,
            }) as Box<dyn Io>)
        })
    }
}

/// Puts a connection on a slow link. This takes one round trip, like opening it.
async fn stretched(inner: Box<dyn Io>, distance: Distance) -> Box<dyn Io> {
    sleep_until(Instant::now() + distance.round_trip).await;
    let (near, far) = tokio::io::duplex(PIECE_BYTES_MAX);
    let (from_near, to_near) = tokio::io::split(far);
    let (from_inner, to_inner) = tokio::io::split(inner);
    tokio::spawn(carry(from_near, to_inner, distance));
    tokio::spawn(carry(from_inner, to_near, distance));
    Box::new(near)
}

/// Forwards all bytes from one end to the other until either is closed.
async fn carry(
    mut from: impl AsyncRead + Send + Unpin + 'static,
    mut to: impl AsyncWrite + Send + Unpin + 'static,
    distance: Distance,
) {
    let (pieces, mut arriving) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_UNDER_WAY_MAX);
    let reading = async move {
        let mut free = Instant::now();
        loop {
            let mut piece = vec![0; PIECE_BYTES_MAX];
            let Ok(bytes @ 1..) = from.read(&mut piece).await else {
                return;
            };
            piece.truncate(bytes);
            free = free.max(Instant::now()) + Duration::from_secs(bytes as u64) / distance.bytes_per_second;
            sleep_until(free).await;
            if pieces.send((free + distance.round_trip / 2, piece)).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, piece)) = arriving.recv().await {
            sleep_until(due).await;
            if to.write_all(&piece).await.is_err() || to.flush().await.is_err() {
                return;
            }
        }
        // The other end may already be closed.
        let _ = to.shutdown().await;
    };
    tokio::join!(reading, writing);
}

/// A connection that fails once it is cut.
struct Wire {
    inner: Box<dyn Io>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    network: Network,
    to: u16,
    carried: u64,
}

impl Wire {
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.cut.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::Error::new(io::ErrorKind::ConnectionReset, "cut by the test")),
            Poll::Pending => Ok(()),
        }
    }

    fn carry(&mut self, bytes: usize) -> io::Result<()> {
        self.carried += bytes as u64;
        let mut state = self.network.state();
        *state.carried.entry(self.to).or_default() += bytes as u64;
        if state
            .cuts_after
            .get(&self.to)
            .is_some_and(|limit| self.carried > *limit)
        {
            state.cuts_after.remove(&self.to);
            return Err(io::Error::new(
                io::ErrorKind::ConnectionReset,
                "cut by the test at a byte limit",
            ));
        }
        Ok(())
    }
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        if let Some(waiting) = self.network.state().held.get_mut(&self.to) {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        if self.network.state().deaf.contains(&self.to) {
            return Poll::Ready(Ok(buf.len()));
        }
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        if let Poll::Ready(Ok(bytes)) = written {
            self.carry(bytes)?;
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
