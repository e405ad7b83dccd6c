//! The followers that share one connection, each with a stream.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::str::FromStr;

use prost::Message;
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Duration, Instant, sleep, timeout, timeout_at};

use crate::bare;
use crate::call::{Call, Operation, System, name};
use crate::http2::{Event, headers};
use crate::messages::{ControllerList, ListUpdate, RangeRequest, WatchRequest, WatchResponse};
use crate::session::{self, REGISTER, Session};
use crate::transport::{Link, Transport};

// The times of a router.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_BASE: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);
const KEEPALIVE: Duration = Duration::from_secs(10);
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);
const STABLE: Duration = Duration::from_secs(10);
const MOVE_SPREAD: Duration = Duration::from_millis(250);
const REGISTER_AGAIN: Duration = Duration::from_millis(500);
/// Candidates that a router tries before the first seed.
const SEED_PLACE_MAX: usize = 2;

/// Routers of a fleet that dial at a time in this process. Real ones have a processor each. Here, thousands would use up
/// their timeouts while they wait for each other.
static DIALING: Semaphore = Semaphore::const_new(32);

/// More rounds over the other members than fit into a measurement.
const ROUNDS_MAX: u32 = 20;
const LIST_WATCH: Call = Call {
    system: System::Pilothouse,
    operation: Operation::LocalRead,
};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Watch(System),
    Session,
}

/// A follower has received a value, or is served on a new connection.
pub(crate) struct Arrival {
    pub(crate) follower: usize,
    pub(crate) member: SocketAddr,
    /// 0: a router of a fleet has lost its session.
    pub(crate) version: u64,
    pub(crate) at: Instant,
    pub(crate) heartbeat_interval: Duration,
}

pub(crate) type Arrivals = mpsc::Sender<io::Result<Arrival>>;

pub(crate) struct Streams {
    kind: Kind,
    transport: Transport,
    arrivals: Arrivals,
    followers: Vec<Follower>,
    /// How many followers are registered. They register in turn, which keeps within the limit of streams.
    registered: usize,
    /// The stream of the open registration.
    registering: Option<u32>,
    /// After a failed registration, the next one waits for this time and for a message.
    register_after: Instant,
}

#[derive(Default)]
struct Follower {
    number: usize,
    session: Session,
    /// Versions on the current connection.
    held: u64,
    reported: u64,
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.split_once('-') {
            Some(("pilothouse", "session")) => Ok(Self::Session),
            Some((system, "watch" | "session")) => system.parse().map(Self::Watch),
            _ => Err(format!("unknown kind of follower {name}")),
        }
    }
}

impl Streams {
    pub(crate) fn new(kind: Kind, transport: Transport, numbers: Range<usize>, arrivals: Arrivals) -> Self {
        let followers = numbers
            .map(|number| Follower {
                number,
                ..Follower::default()
            })
            .collect();
        Self {
            kind,
            transport,
            arrivals,
            followers,
            registered: 0,
            registering: None,
            register_after: Instant::now(),
        }
    }

    /// Follows a member. If that fails, it tries the others at once, and then with the backoff of a router.
    pub(crate) async fn run(mut self, member: SocketAddr, mut others: Vec<SocketAddr>) {
        let mut result = self.follow(member).await;
        if self.followers[0].reported > 0 && !others.is_empty() {
            let first = self.followers[0].number % others.len();
            others.rotate_left(first);
            for round in 0..ROUNDS_MAX {
                for other in &others {
                    result = self.follow(*other).await;
                }
                sleep(backoff(round)).await;
            }
        }
        if let Err(error) = result {
            // Without a receiver, the measurement is over.
            let _ = self.arrivals.send(Err(error)).await;
        }
    }

    /// Keeps a session as the agent does, except that it dials one controller at a time, and that it leaves a
    /// controller before it has a session with the next.
    pub(crate) async fn roam(mut self, seeds: Vec<SocketAddr>) {
        let (mut failures, mut attempt, mut move_to) = (HashMap::new(), 0, None);
        loop {
            let listed = &self.followers[0].session.controllers();
            let mut pause = Duration::MAX;
            for member in candidates(listed, &seeds, move_to.take(), &failures) {
                let turn = DIALING.acquire().await;
                let (began, link) = (Instant::now(), timeout(DIAL_TIMEOUT, self.open(member)).await);
                drop(turn);
                if let Ok(Ok(link)) = link {
                    let _ = self.serve(link, member).await;
                }
                let Follower { session, reported, .. } = &mut self.followers[0];
                let advice = std::mem::take(&mut session.advice);
                pause = pause.min(Duration::from_millis(advice.retry_after_ms.into()));
                *failures.entry(member).or_default() += 1;
                if session.next_heartbeat.take().is_none() {
                    continue;
                }
                failures.insert(member, 1);
                if std::mem::take(reported) > 0 {
                    self.arrive(0, member).await;
                }
                if began.elapsed() >= STABLE {
                    attempt = 0;
                    pause = pause.max(part_of(Duration::from_millis(advice.spread_ms.into())));
                }
                move_to = advice.move_to;
                break;
            }
            sleep(move_to.map_or(pause.max(backoff(attempt)), |_| part_of(MOVE_SPREAD))).await;
            attempt += 1;
        }
    }

    async fn follow(&mut self, member: SocketAddr) -> io::Result<()> {
        if self.kind == Kind::Watch(System::Floor) {
            let mut socket = TcpSocket::new_v4()?.connect(member).await?;
            loop {
                self.followers[0].held = bare::receive(&mut socket).await?;
                self.report(0, member).await;
            }
        }
        let link = timeout(DIAL_TIMEOUT, self.open(member)).await??;
        self.serve(link, member).await
    }

    async fn serve(&mut self, mut link: Link, member: SocketAddr) -> io::Result<()> {
        loop {
            link.flush().await?;
            let events = if self.kind == Kind::Session {
                self.read_sessions(&mut link).await
            } else {
                link.read().await
            };
            for event in events? {
                if let Some(position) = self.receive(event, &mut link)? {
                    self.report(position, member).await;
                }
            }
            let welcomed = self
                .followers
                .get(self.registered)
                .filter(|next| next.session.next_heartbeat.is_some() && self.register_after <= Instant::now());
            if let (Some(next), None) = (welcomed, self.registering) {
                self.registering = Some(link.call(&REGISTER.request(next.number as u64), true));
            }
        }
    }

    async fn open(&mut self, member: SocketAddr) -> io::Result<Link> {
        let path = match self.kind {
            Kind::Session => session::PATH,
            Kind::Watch(System::Pilothouse) => LIST_WATCH.path(),
            Kind::Watch(_) => "/etcdserverpb.Watch/Watch",
        };
        let mut link = self.transport.open(member, path).await?;
        for follower in &mut self.followers {
            (follower.held, follower.reported) = (0, 0);
            match self.kind {
                Kind::Session => follower.session.open(follower.number as u64, &mut link),
                Kind::Watch(System::Pilothouse) => _ = link.call(&LIST_WATCH.request(0), true),
                Kind::Watch(_) => {
                    let create_request = Some(RangeRequest {
                        key: name(0).into(),
                        serializable: false,
                    });
                    link.call(&WatchRequest { create_request }.encode_to_vec(), false);
                }
            }
        }
        link.headers = headers(&member.to_string(), REGISTER.path());
        (self.registered, self.registering) = (0, None);
        Ok(link)
    }

    /// Waits for bytes, and meanwhile sends the messages and keepalive probes that are due.
    async fn read_sessions(&mut self, link: &mut Link) -> io::Result<Vec<Event>> {
        let mut next_ping = Instant::now() + KEEPALIVE;
        let is_welcomed = self.followers[0].session.next_heartbeat.is_some();
        let deadline = Instant::now() + if is_welcomed { SILENCE_MAX } else { WELCOME_TIMEOUT };
        loop {
            let due = self.followers.iter().filter_map(|follower| follower.session.next_due());
            if let Ok(events) = timeout_at(due.fold(next_ping.min(deadline), Instant::min), link.read()).await {
                return events;
            }
            let now = Instant::now();
            if deadline <= now {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.followers
                .iter_mut()
                .for_each(|follower| follower.session.send_due(now, link));
            if next_ping <= now {
                link.ping();
                next_ping = now + KEEPALIVE;
            }
            link.flush().await?;
        }
    }

    /// Returns the position of the follower that the event concerns.
    fn receive(&mut self, event: Event, link: &mut Link) -> io::Result<Option<usize>> {
        let (Event::Message(stream, _) | Event::End(stream)) = event;
        // The followers have the first streams, and registrations the later ones.
        let position = stream as usize / 2;
        match (event, self.followers.get_mut(position)) {
            (Event::Message(_, message), Some(follower)) => {
                follower.held = match self.kind {
                    Kind::Session => follower.session.receive(&message, link)?,
                    Kind::Watch(System::Pilothouse) => {
                        let list = ListUpdate::decode(&message[..])?.list;
                        ControllerList::decode(&list[..])?.version.unwrap_or_default().index
                    }
                    Kind::Watch(_) => WatchResponse::decode(&message[..])?.header.unwrap_or_default().revision as u64,
                };
                Ok(Some(position))
            }
            (Event::Message(..), None) => {
                (self.registered, self.registering) = (self.registered + 1, None);
                Ok(Some(self.registered - 1))
            }
            (Event::End(_), Some(_)) => Err(io::Error::other("the stream of a follower ended")),
            (Event::End(_), None) if self.registering == Some(stream) => {
                (self.registering, self.register_after) = (None, Instant::now() + REGISTER_AGAIN);
                Ok(None)
            }
            (Event::End(_), None) => Ok(None),
        }
    }

    /// Reports a new version. A router only counts as served when it is also registered.
    async fn report(&mut self, position: usize, member: SocketAddr) {
        let Follower { held, reported, .. } = &mut self.followers[position];
        if held > reported && (self.kind != Kind::Session || position < self.registered) {
            *reported = *held;
            self.arrive(position, member).await;
        }
    }

    async fn arrive(&self, position: usize, member: SocketAddr) {
        let follower = &self.followers[position];
        let arrival = Arrival {
            follower: follower.number,
            member,
            version: follower.reported,
            at: Instant::now(),
            heartbeat_interval: follower.session.heartbeat_interval,
        };
        let _ = self.arrivals.send(Ok(arrival)).await;
    }
}

/// The order of `src/router/candidates/mod.rs` and `src/router/sessions/search.rs`. All seeds are members.
fn candidates(
    listed: &[(u64, SocketAddr)],
    seeds: &[SocketAddr],
    suggested: Option<u64>,
    failures: &HashMap<SocketAddr, u32>,
) -> Vec<SocketAddr> {
    let mut known = listed.to_vec();
    if known.is_empty() {
        known.extend(seeds.iter().map(|seed| (0, *seed)));
    }
    let random = RandomState::new();
    known.sort_by_key(|(id, member)| (Some(*id) != suggested, failures.get(member), random.hash_one(member)));
    let seed = known.iter().position(|(_, member)| seeds.contains(member));
    if let Some(place) = seed.filter(|place| *place > SEED_PLACE_MAX) {
        known[SEED_PLACE_MAX..=place].rotate_right(1);
    }
    known.into_iter().map(|(_, member)| member).collect()
}

fn backoff(attempt: u32) -> Duration {
    let least = RETRY_BASE / 4;
    least + part_of(RETRY_MAX.min(RETRY_BASE * 2_u32.saturating_pow(attempt)) - least)
}

fn part_of(time: Duration) -> Duration {
    time.mul_f64(RandomState::new().hash_one(()) as f64 / u64::MAX as f64)
}
