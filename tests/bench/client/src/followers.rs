//! Followers of a small value: the time until a change has reached the last one, or until all have reconnected.
//!
//! In etcd they watch a key. In Pilothouse they are routers with sessions, or they watch the controller list.

use std::io;
use std::net::SocketAddr;

use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep, timeout_at};

use crate::call::System;
use crate::streams::{Arrival, Kind, Streams};
use crate::transport::Transport;
use crate::{admin, bare, script, session};

/// Connections that are opened at the same time.
const CONNECTING_MAX: usize = 64;
/// Pause before a change, in which the server handles the acknowledgements of the previous one.
const PAUSE_PER_FOLLOWER: Duration = Duration::from_micros(70);
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Longest time until a change, or the first value on new connections, has reached all followers.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) struct Followers {
    kind: Kind,
    member: SocketAddr,
    /// The version of each.
    held: Vec<u64>,
    arrivals: mpsc::Receiver<io::Result<Arrival>>,
    /// The longest that the controller has announced.
    heartbeat_interval: Duration,
}

impl Followers {
    /// Connects them to the first member, prints the heartbeat interval, and waits for a line of input.
    pub(crate) async fn connect(
        kind: Kind,
        members: &[SocketAddr],
        routers: Vec<Transport>,
        per_connection: usize,
    ) -> io::Result<Self> {
        let (sender, arrivals) = mpsc::channel(routers.len());
        let mut all = Self {
            kind,
            member: members[0],
            held: Vec::new(),
            arrivals,
            heartbeat_interval: Duration::ZERO,
        };
        for batch in routers.chunks(CONNECTING_MAX * per_connection) {
            for sharing in batch.chunks(per_connection) {
                let numbers = all.held.len()..all.held.len() + sharing.len();
                all.held.resize(numbers.end, 0);
                let streams = Streams::new(kind, sharing[0].clone(), numbers, sender.clone());
                tokio::spawn(streams.run(all.member, members[1..].to_vec()));
            }
            all.last_arrival(0).await?;
        }
        script::pause(&format!(
            r#"{{"heartbeat_s": {}}}"#,
            all.heartbeat_interval.as_secs_f64()
        ))
        .await;
        Ok(all)
    }

    /// Returns as JSON how long each change took until its acknowledgement, and until the last follower had it.
    pub(crate) async fn change(
        mut self,
        transport: Transport,
        admin: SocketAddr,
        id: u64,
        changes: usize,
    ) -> io::Result<String> {
        let (kind, member) = (self.kind, self.member);
        let (mut acknowledged_ms, mut last_ms) = (Vec::new(), Vec::new());
        for turn in 0..changes {
            sleep(PAUSE_MIN.max(PAUSE_PER_FOLLOWER * self.held.len() as u32)).await;
            // A change may create more than one list.
            while let Ok(arrival) = self.arrivals.try_recv() {
                let Arrival { follower, version, .. } = arrival?;
                self.held[follower] = version;
            }
            let newest = self.held.iter().copied().max().unwrap_or_default();
            let transport = transport.clone();
            // On the runtime of the followers, the acknowledgement would wait behind their messages.
            let operator = tokio::task::spawn_blocking(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
                let change = |system| runtime.block_on(admin::change(system, &transport, admin, member, id, turn));
                let began = match kind {
                    Kind::Watch(System::Floor) => runtime.block_on(bare::change(admin)),
                    Kind::Watch(system) => change(system),
                    Kind::Session => change(System::Pilothouse),
                }?;
                io::Result::Ok((began, began.elapsed()))
            });
            let ((began, acknowledged), last) = tokio::try_join!(async { operator.await? }, self.last_arrival(newest))?;
            acknowledged_ms.push(acknowledged.as_micros() as f64 / 1000.0);
            last_ms.push((last - began).as_micros() as f64 / 1000.0);
        }
        Ok(format!(
            r#"{{"acknowledged_ms": {acknowledged_ms:?}, "last_ms": {last_ms:?}}}"#
        ))
    }

    /// For each change of a verdict, waits for a line of input, and prints when the last follower had it.
    pub(crate) async fn verdicts(
        member: SocketAddr,
        routers: Vec<Transport>,
        forwarded: Vec<SocketAddr>,
        changes: usize,
    ) -> io::Result<()> {
        let _ = session::FORWARDED.set(forwarded);
        let mut all = Self::connect(Kind::Session, &[member], routers, 1).await?;
        while let Ok(arrival) = all.arrivals.try_recv() {
            let Arrival { follower, version, .. } = arrival?;
            all.held[follower] = version;
        }
        script::pause("{}").await;
        for _ in 0..changes {
            let newest = all.held.iter().copied().max().unwrap_or_default();
            script::pause(&script::unix_s(all.last_arrival(newest).await?).to_string()).await;
        }
        Ok(())
    }

    /// Connects them, waits until each is served on a new connection, and prints a line.
    pub(crate) async fn reconnect(kind: Kind, members: &[SocketAddr], routers: Vec<Transport>) -> io::Result<()> {
        let mut all = Self::connect(kind, members, routers, 1).await?;
        all.held.fill(0);
        all.last_arrival(0).await?;
        script::pause("{}").await;
        Ok(())
    }

    /// Waits until all hold a version newer than `old`, and returns when the last one received it.
    async fn last_arrival(&mut self, old: u64) -> io::Result<Instant> {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let mut last = None;
        let mut missing = self.held.iter().filter(|version| **version <= old).count();
        while missing > 0 {
            let Ok(Some(arrival)) = timeout_at(deadline, self.arrivals.recv()).await else {
                return Err(io::Error::other(format!(
                    "{missing} followers of {} received nothing",
                    self.held.len()
                )));
            };
            let Arrival {
                follower,
                version,
                at,
                heartbeat_interval,
                ..
            } = arrival?;
            if self.held[follower] <= old && version > old {
                missing -= 1;
                last = last.max(Some(at));
            }
            self.held[follower] = version;
            self.heartbeat_interval = self.heartbeat_interval.max(heartbeat_interval);
        }
        Ok(last.unwrap_or_else(Instant::now))
    }
}
