//! Floods: idle connections, connections that trickle bytes, and streams that are reset at once. Honest routers must
//! hardly notice them, and the memory of the controller stays bounded.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use pilothouse_controller::transport::call_limits::CANCELLED_CALLS;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::timing::millis;
use pilothouse_net::connect_to;
use pilothouse_proto::router::WatchRequest;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_router::{Connector, TcpConnector};
use pilothouse_tls::Security;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use support::fleet::{Ports, Unit, founder};
use support::pki::Pki;
use support::{SOON, eventually};

/// Number of connections that send nothing.
const IDLE: usize = 5_000;
/// Number of connections that send one byte per second.
const TRICKLING: usize = 64;
/// Number of connections that open and reset streams as fast as possible.
const RESETTING: usize = 4;
/// Streams that each of them opens at once: nearly as many as a connection may have.
const STREAMS_AT_ONCE: usize = 100;
/// Number of timed calls of each kind.
const CALLS: usize = 60;
/// Highest latency of honest routers during a flood, in percent of that without one.
const SLOWED_PERCENT_MAX: u32 = 200;
/// Number of attempts to stay within that limit.
const LOOKS: u32 = 5;
/// Smaller differences are scheduling noise.
const NOISE: Duration = Duration::from_micros(500);
/// Most additional memory of the controller, in KiB.
const MEMORY_KIB_MAX: u64 = 64 * 1024;

/// A controller process with TLS.
pub(super) struct Controller {
    pub(super) unit: Unit,
    pub(super) pki: Pki,
    /// Ids and credentials of honest routers: enough that none of them connects often.
    honest: Vec<(String, Security)>,
    router: u16,
    /// The other members, with their router ports.
    pub(super) others: Vec<(u16, Unit)>,
    _folder: tempfile::TempDir,
}

impl Controller {
    pub(super) async fn start() -> Self {
        Self::first_of(1).await
    }

    pub(super) async fn first_of(size: usize) -> Self {
        let (folder, pki) = (tempfile::tempdir().unwrap(), Pki::new());
        let ports: Vec<_> = (0..size).map(|_| Ports::free()).collect();
        let peers: Vec<_> = ports
            .iter()
            .map(|ports| format!("https://127.0.0.1:{}", ports.peer))
            .collect();
        let mut others = Vec::new();
        for (id, ports) in (1..).zip(ports) {
            let tls = format!("dir = {:?}", pki.directory(&format!("controller/{id}")));
            let config = founder(folder.path(), id, &peers, ports, &tls);
            others.push((
                ports.router,
                Unit::start("controller", folder.path(), &format!("controller-{id}"), &config),
            ));
        }
        let (router, unit) = others.remove(0);
        let honest = (0..CALLS).map(|number| format!("honest-{number}"));
        let honest = honest
            .map(|id| (id.clone(), pki.security(&format!("router/{id}"))))
            .collect();
        let controller = Self {
            unit,
            pki,
            honest,
            router,
            others,
            _folder: folder,
        };
        eventually("the controller serves", SOON, || async { controller.fresh(0).await }).await;
        controller
    }

    pub(super) fn endpoint(&self) -> Endpoint {
        format!("https://127.0.0.1:{}", self.router).parse().unwrap()
    }

    async fn channel(&self, honest: usize) -> Result<Channel, String> {
        let connector = TcpConnector(self.honest[honest].1.clone());
        let connected = connector.connect(self.endpoint(), SOON).await;
        connected
            .map(|connected| connected.channel)
            .map_err(|error| error.reason)
    }

    /// Fetches the list as one of the honest routers, over a new connection.
    pub(super) async fn fresh(&self, honest: usize) -> Result<(), String> {
        self.list(honest, self.channel(honest).await?).await
    }

    /// Fetches the first list of a watch.
    async fn list(&self, honest: usize, channel: Channel) -> Result<(), String> {
        let request = WatchRequest {
            router_id: self.honest[honest].0.clone(),
            protocol_min: 2,
            protocol_max: 2,
        };
        let watch = RouterControlClient::new(channel)
            .watch(request)
            .await
            .map_err(|status| status.to_string())?;
        match watch.into_inner().message().await {
            Ok(Some(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    }

    pub(super) fn memory_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.unit.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

/// Median latency of an honest router over an open connection, and over new ones.
#[derive(Debug, Clone, Copy)]
struct Latency {
    open: Duration,
    fresh: Duration,
}

async fn latency(controller: &Controller) -> Latency {
    let channel = controller.channel(0).await.unwrap();
    let (mut open, mut fresh) = (Vec::new(), Vec::new());
    for honest in 0..CALLS {
        let began = Instant::now();
        controller.list(0, channel.clone()).await.unwrap();
        open.push(began.elapsed());
        let began = Instant::now();
        controller.fresh(honest).await.unwrap();
        fresh.push(began.elapsed());
    }
    let median = |mut times: Vec<Duration>| {
        times.sort();
        times[times.len() / 2]
    };
    Latency {
        open: median(open),
        fresh: median(fresh),
    }
}

/// Panics unless the latency stays within the limit. Retries a few times, in case other processes load the machine.
async fn hardly_slower(what: &str, before: Latency, controller: &Controller) {
    let mut slower = String::new();
    for _ in 0..LOOKS {
        let during = latency(controller).await;
        println!(
            "{what}: on an open connection {:?} -> {:?}, on a new one {:?} -> {:?}",
            before.open, during.open, before.fresh, during.fresh
        );
        let bound = |before: Duration| before * SLOWED_PERCENT_MAX / 100 + NOISE;
        if during.open <= bound(before.open) && during.fresh <= bound(before.fresh) {
            return;
        }
        slower = format!("{before:?} -> {during:?}");
    }
    panic!("{what}: {slower}, {LOOKS} times in a row");
}

/// The first bytes of a long TLS record.
const RECORD: [u8; 5] = [22, 3, 1, 2, 0];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_hardly_slow_others_down_and_take_bounded_memory() {
    let _alone = crate::ALONE.lock().await;
    let controller = Controller::start().await;
    let before = latency(&controller).await;
    let memory = controller.memory_kib();

    let mut idle = Vec::new();
    for _ in 0..IDLE {
        idle.push(connect_to(([127, 0, 0, 1], controller.router).into()).await.unwrap());
    }
    hardly_slower("5,000 idle connections", before, &controller).await;
    drop(idle);

    let mut trickling = JoinSet::new();
    for _ in 0..TRICKLING {
        let port = controller.router;
        trickling.spawn(async move {
            loop {
                let mut stream = connect_to(([127, 0, 0, 1], port).into()).await.unwrap();
                let mut ticks = tokio::time::interval(Duration::from_secs(1));
                for byte in RECORD.iter().chain(std::iter::repeat(&0)) {
                    ticks.tick().await;
                    if stream.write_all(&[*byte]).await.is_err() {
                        break;
                    }
                }
            }
        });
    }
    hardly_slower("64 connections that send a byte per second", before, &controller).await;
    // The controller closes them at the deadline for handshakes.
    let mut slow = connect_to(([127, 0, 0, 1], controller.router).into()).await.unwrap();
    slow.write_all(&RECORD).await.unwrap();
    let closed = tokio::time::timeout(Duration::from_secs(8), slow.read_u8()).await;
    assert!(closed.expect("it is closed in time").is_err());
    trickling.shutdown().await;

    let (rude, began) = (Rude::start(&controller), Instant::now());
    hardly_slower("4 routers that reset their streams", before, &controller).await;
    let by_connection = rude.stop();
    let (opened, connections) = (by_connection.iter().sum::<usize>(), by_connection.len());
    println!("they opened {opened} streams on {connections} connections");
    assert!(
        connections > RESETTING,
        "the controller closes the connections of a flood"
    );

    let allowed = CANCELLED_CALLS.burst as usize + (millis(began.elapsed()) / CANCELLED_CALLS.every_ms) as usize;
    assert!(
        opened <= RESETTING * allowed + connections * 2 * STREAMS_AT_ONCE,
        "beyond its limit, a connection ends after one round, while the next one is on its way"
    );
    // Many short connections would hide a long one in the sum.
    let longest = by_connection.into_iter().max().unwrap();
    assert!(
        longest <= allowed + 5 * STREAMS_AT_ONCE,
        "a connection opened {longest} streams, although only {allowed} may be cancelled"
    );

    let after = controller.memory_kib();
    println!("memory: {memory} KiB before, {after} KiB after");
    assert!(
        after.saturating_sub(memory) < MEMORY_KIB_MAX,
        "{memory} KiB -> {after} KiB"
    );
}

/// Routers that flood the controller. They run on a separate thread, so that they do not slow down this test.
struct Rude {
    stop: CancellationToken,
    thread: std::thread::JoinHandle<Vec<usize>>,
}

impl Rude {
    fn start(controller: &Controller) -> Self {
        let stop = CancellationToken::new();
        let securities = (0..RESETTING).map(|number| controller.pki.security(&format!("router/rude-{number}")));
        let (to, securities, stopped) = (controller.endpoint(), securities.collect::<Vec<_>>(), stop.clone());
        let thread = std::thread::spawn(move || {
            let opened = RefCell::new(Vec::new());
            let flood = async {
                let floods =
                    securities
                        .iter()
                        .zip([false, true].into_iter().cycle())
                        .map(async |(security, patient)| {
                            loop {
                                if let Ok(dialed) = security.dial(&to).await {
                                    let streams = Rc::new(Cell::new(0));
                                    opened.borrow_mut().push(streams.clone());
                                    // It ends when the controller closes the connection.
                                    let _ = reset_for_ever(dialed.stream, patient, &streams).await;
                                }
                                tokio::task::yield_now().await;
                            }
                        });
                futures::future::join_all::<_>(floods).await
            };
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                tokio::select! {
                    _ = flood => {}
                    () = stopped.cancelled() => {}
                }
            });
            opened.into_inner().iter().map(|streams| streams.get()).collect()
        });
        Self { stop, thread }
    }

    /// Stops the flood. Returns the number of streams that each connection opened.
    fn stop(self) -> Vec<usize> {
        self.stop.cancel();
        self.thread.join().unwrap()
    }
}

/// Opens streams and resets them, as in CVE-2023-44487. With `patient`, it resets them only when the controller has
/// accepted them, which evades the limit of h2.
///
/// The frames are written by hand: an HTTP/2 client would take more of the machine than the controller does.
async fn reset_for_ever(mut stream: pilothouse_tls::Stream, patient: bool, opened: &Cell<usize>) -> io::Result<()> {
    const PATH: &[u8] = b"/pilothouse.router.v1.RouterControl/Watch";
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    // Anything else is refused at once, so there would be nothing left to cancel.
    const GRPC: &[u8] = b"application/grpc";
    // From the static table of RFC 7541: the method POST, the scheme https, and the names `:path` and `content-type`.
    let (path, kind) = ([0x83, 0x87, 0x04, PATH.len() as u8], [0x0f, 0x10, GRPC.len() as u8]);
    let request = [&path, PATH, &kind, GRPC].concat();
    let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    stream.write_all(&preface).await?;
    for first in (1..).step_by(2 * STREAMS_AT_ONCE) {
        let ids = || (first..).step_by(2).take(STREAMS_AT_ONCE);
        let requests = ids().flat_map(|id| frame(HEADERS, END_HEADERS, id, &request));
        stream.write_all(&requests.collect::<Vec<_>>()).await?;
        opened.set(opened.get() + STREAMS_AT_ONCE);
        if patient {
            ping(&mut stream).await?;
        }
        let resets = ids().flat_map(|id| frame(RST_STREAM, 0, id, &CANCEL));
        stream.write_all(&resets.collect::<Vec<_>>()).await?;
        ping(&mut stream).await?;
    }
    Ok(())
}

/// Types of frames and a flag, from RFC 9113, section 6.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [
        &[0, 0, payload.len() as u8, kind, flags],
        &stream.to_be_bytes()[..],
        payload,
    ]
    .concat()
}

/// Returns when the controller has read all that was sent before.
async fn ping(stream: &mut pilothouse_tls::Stream) -> io::Result<()> {
    stream.write_all(&frame(PING, 0, 0, &[0; 8])).await?;
    let mut head = [0; 9];
    while head[3] != PING {
        stream.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        stream.read_exact(&mut vec![0; length as usize]).await?;
    }
    Ok(())
}
