//! The switch that all connections pass. As in TCP, the bytes of one connection keep their order, and a lost packet is
//! a delay. Connections overtake each other, and a reset drops what is on its way.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddrV4;
use std::os::linux::net::SocketAddrExt;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;

use crate::clock::pause;
use crate::host::Host;

/// As in `sockets.c`.
const SYN_BYTES: usize = 2048;
const SYN_RETRY_MS: u64 = 1_000;
const SYN_RETRIES_MAX: usize = 10;
const RETRANSMISSION_MS: u64 = 200;
/// The largest packet that passes a narrow link.
pub(crate) const NARROW_BYTES: usize = 1_400;
const THIN_BYTES_PER_MS: u64 = 50;

/// From one host to another.
pub(crate) type Link = (Host, Host);

#[derive(Default)]
pub(crate) struct Network {
    /// A link is here once for each fault that cuts it.
    cuts: watch::Sender<Vec<Link>>,
    pub(crate) latency_ms: Cell<u64>,
    /// A host whose links are slow and lose packets.
    pub(crate) lossy: Cell<Option<Host>>,
    /// Slow links, each with its delay in milliseconds.
    slow: RefCell<Vec<(Link, u64)>>,
    /// A host that accepts no new connection, while its own work.
    pub(crate) walled_in: Cell<Option<Host>>,
    /// A host whose large packets get lost, as in a tunnel.
    pub(crate) narrow: Cell<Option<Host>>,
    /// A link on which each connection carries only [`THIN_BYTES_PER_MS`].
    pub(crate) thin: Cell<Option<Link>>,
    /// Resets half of the connections.
    pub(crate) resets: Notify,
}

impl Network {
    pub(crate) fn start(&'static self) {
        let listener = UnixListener::bind("\0switch").unwrap();
        spawn_local(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let name = std::os::unix::net::SocketAddr::from(client.peer_addr().unwrap());
                let (from, to) = str::from_utf8(name.as_abstract_name().unwrap())
                    .unwrap()
                    .split_once('>')
                    .unwrap();
                spawn_local(self.connect(client, from.parse().unwrap(), to.parse().unwrap()));
            }
        });
    }

    pub(crate) fn cut(&self, links: &[Link]) {
        self.cuts.send_modify(|cuts| cuts.extend(links));
    }

    pub(crate) fn slow_down(&self, links: &[Link], mut delay_ms: impl FnMut() -> u64) {
        self.slow
            .replace(links.iter().map(|link| (*link, delay_ms())).collect());
    }

    /// Repairs all links that are cut or slow.
    pub(crate) fn heal(&self) {
        self.cuts.send_modify(Vec::clear);
        self.slow.take();
        self.walled_in.take();
        self.narrow.take();
        self.thin.take();
    }

    pub(crate) async fn cut_for(&self, links: &[Link], ms: u64) {
        self.cut(links);
        pause(ms).await;
        for link in links {
            self.cuts
                .send_modify(|cuts| _ = cuts.iter().position(|cut| cut == link).map(|at| cuts.remove(at)));
        }
    }

    async fn connect(&self, mut client: UnixStream, from: SocketAddrV4, to: SocketAddrV4) -> io::Result<()> {
        let [source, target] = [from, to].map(|address| Host(address.ip().octets()[3]));
        let (there, back) = ((source, target), (target, source));
        let mut retries = 0..SYN_RETRIES_MAX;
        while [Some(Host::DEAD), self.walled_in.get()].contains(&Some(target))
            || self.cuts.borrow().iter().any(|cut| [there, back].contains(cut))
        {
            retries.next().ok_or(io::ErrorKind::TimedOut)?;
            pause(SYN_RETRY_MS).await;
        }
        pause(self.delay_ms(there) + self.delay_ms(back)).await;
        let socket = UnixSocket::new_stream()?;
        socket.bind(format!("\0{from}<"))?;
        let mut server = socket.connect(format!("\0{to}")).await?;
        client.read_exact(&mut [0; SYN_BYTES]).await?;
        let ((requests, to_client), (responses, to_server)) = (client.split(), server.split());
        let both = futures::future::join(
            self.carry(there, requests, to_server),
            self.carry(back, responses, to_client),
        );
        let reset = async {
            self.resets.notified().await;
            while rand::random() {
                self.resets.notified().await;
            }
        };
        futures::future::select(std::pin::pin!(both), std::pin::pin!(reset)).await;
        Ok(())
    }

    async fn carry(&self, link: Link, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut packet = vec![0; 64 * 1024];
        loop {
            let room = if self.thin.get() == Some(link) {
                NARROW_BYTES
            } else {
                packet.len()
            };
            let length = from.read(&mut packet[..room]).await.unwrap_or(0);
            pause(self.delay_ms(link)).await;
            if self.cuts.borrow().contains(&link) {
                drop(self.cuts.subscribe().wait_for(|cuts| !cuts.contains(&link)).await);
                pause(rand::random_range(0..4 * RETRANSMISSION_MS)).await;
            }
            while length > NARROW_BYTES && self.narrow.get() == Some(link.0) {
                pause(RETRANSMISSION_MS).await;
            }
            if self.thin.get() == Some(link) {
                pause(length as u64 / THIN_BYTES_PER_MS).await;
            }
            if length == 0 {
                return to.shutdown().await;
            }
            to.write_all(&packet[..length]).await?;
        }
    }

    fn delay_ms(&self, (from, to): Link) -> u64 {
        if let Some((_, delay_ms)) = self.slow.borrow().iter().find(|(link, _)| *link == (from, to)) {
            return *delay_ms;
        }
        if self.lossy.get().is_some_and(|lossy| lossy == from || lossy == to) {
            return rand::random_range(0..150) + u64::from(rand::random_bool(0.1)) * RETRANSMISSION_MS;
        }
        rand::random_range(0..=self.latency_ms.get())
    }
}

/// The links between two groups of hosts, in both directions.
pub(crate) fn between(these: &[Host], those: &[Host]) -> Vec<Link> {
    let pairs = these.iter().flat_map(|one| those.iter().map(|other| (*one, *other)));
    pairs
        .filter(|(one, other)| one != other)
        .flat_map(|(one, other)| [(one, other), (other, one)])
        .collect()
}
