//! The open connections of a forwarder. Each has a task that only passes bytes. The forwarder ends connections early
//! through the methods of this file: they take a connection out of its slot, and dropping it resets both its sockets.
//!
//! A *peer* is the IP address and port that a target has led to. The forwarder traces the fault of a stalled
//! connection, to tell a lost host from a break of its own link.
//!
//! Terms: target in `balancer/forwarder/target.rs`; stalled, trace in `balancer/rules/silence.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::client_address::ClientAddress;
use super::relay::Relay;
use super::sockets;
use super::target::Target;
use pilothouse_balancer_rules::silence::{Keepalive, Path, Retransmissions, Stall};
use pilothouse_balancer_rules::steering::ResetReason;
use pilothouse_domain::retry;

/// A connection that has to end is reset after this long without bytes, if the server sent the last ones: then probably
/// no request is in flight.
const QUIET_INTERVAL: Duration = Duration::from_millis(20);
/// Period over which connections end, so that the clients of a fleet do not reconnect at the same moment.
pub(super) const CLOSING_INTERVAL: Duration = Duration::from_millis(250);
/// A half-closed connection that has been silent for this long may be evicted for a new client. The result of a search
/// for such connections is used for as long.
const EVICTION_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Connections {
    all: Mutex<Slab<Slot>>,
    /// The result of the last search for half-closed connections: its time, and those that have not been evicted since,
    /// with the most silent last.
    half_closed: Mutex<Option<(Instant, Vec<Slot>)>>,
}

/// The servers that leave bytes unacknowledged.
#[derive(Default)]
pub(super) struct Ignoring {
    /// The servers that have been silent for long enough that the forwarder should trace the fault.
    pub(super) stalled: BTreeSet<SocketAddr>,
    /// The servers that have missed several retransmissions. Each has its target, and the longest round trip to expect.
    pub(super) overdue: BTreeMap<SocketAddr, (Arc<Target>, Duration)>,
}

/// A slot is empty once its connection has ended.
type Slot = Arc<Mutex<Option<Connection>>>;

/// Counts a connection against the limit of its forwarder, and against that of the process.
pub(super) type Permit = [OwnedSemaphorePermit; 2];

struct Connection {
    relay: Relay,
    from: ClientAddress,
    task: Task,
    /// Whether TCP keepalive is on for the socket to the server. `reset_lost_and_find_stalled` turns it on.
    has_keepalive: bool,
    /// Whether `close` has already scheduled the end of this connection.
    is_closing: bool,
    /// What traces have shown since the connection stalled.
    stall: Stall,
    /// `None` for a connection that was taken over from an earlier forwarder when the connection limit was reached.
    /// Such a connection is kept all the same.
    _permit: Option<Permit>,
}

impl Connection {
    fn overdue(&self) -> Option<Retransmissions> {
        sockets::retransmissions(&self.relay.server).filter(|sent| sent.are_overdue())
    }

    /// When the last bytes passed, if the connection is half-closed and has been silent for long enough.
    fn evictable_since(&self) -> Option<Instant> {
        let relay = &self.relay;
        (relay.moved_at.elapsed() >= EVICTION_INTERVAL && relay.is_half_closed()).then_some(relay.moved_at)
    }

    fn log_end(&self, reason: std::fmt::Arguments<'_>) {
        let _span = self.from.span().entered();
        let [bytes_sent, bytes_received] = self.relay.moved();
        let server = &self.relay.link.target.address;
        tracing::debug!(%server, bytes_sent, bytes_received, reason = reason.to_string(), "the connection ended");
    }
}

/// Wakes a connection's task when the connection is dropped, so that the task finds its slot empty and ends.
struct Task(Waker);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

/// Resets a connection if it is still open and meets the condition. Returns whether it did.
fn reset_if(slot: &Slot, reason: ResetReason, condition: impl FnOnce(&mut Connection) -> bool) -> bool {
    let Some(connection) = slot.lock().take_if(condition) else {
        return false;
    };
    connection.relay.link.target.metrics.resets.count(reason);
    connection.log_end(format_args!("the router has reset it: {}", <&str>::from(reason)));
    true
}

impl Connections {
    /// Adds a connection, and returns the future that passes its bytes until it ends.
    pub(super) fn add(
        self: &Arc<Self>,
        relay: Relay,
        from: ClientAddress,
        permit: Option<Permit>,
    ) -> impl Future<Output = ()> + use<> {
        let slot = Arc::new(Mutex::new(Some(Connection {
            relay,
            from,
            task: Task(Waker::noop().clone()),
            has_keepalive: false,
            is_closing: false,
            stall: Stall::default(),
            _permit: permit,
        })));
        let key = self.all.lock().insert(slot.clone());
        let connections = self.clone();
        poll_fn(move |cx| {
            let mut held = slot.lock();
            if let Some(connection) = &mut *held {
                connection.task.0.clone_from(cx.waker());
                match ready!(connection.relay.poll(cx)) {
                    Ok(()) => connection.log_end(format_args!("both sides have closed it")),
                    Err(error) => connection.log_end(format_args!("{error}")),
                }
                // The task is ending by itself, so dropping the connection need not wake it.
                connection.task.0 = Waker::noop().clone();
            }
            *held = None;
            connections.all.lock().remove(key);
            Poll::Ready(())
        })
    }

    pub(super) fn count(&self) -> usize {
        self.all.lock().len()
    }

    fn slots(&self) -> Vec<Slot> {
        self.all.lock().iter().map(|(_, slot)| slot.clone()).collect()
    }

    /// Takes every connection away from its task, between two polls. The connections stay open while the caller keeps
    /// them.
    pub(super) fn take_all(&self) -> Vec<Relay> {
        let taken = self.slots().into_iter().filter_map(|slot| slot.lock().take());
        taken.map(|connection| connection.relay).collect()
    }

    /// Resets the connections whose server has sent the last bytes at least `idle` ago.
    pub(super) fn reset_idle(&self, idle: Duration) {
        for slot in self.slots() {
            reset_if(&slot, ResetReason::Shutdown, |connection| {
                connection.relay.is_answered() && connection.relay.moved_at.elapsed() >= idle
            });
        }
    }

    /// The connections to a target that `choose` accepts.
    fn slots_to(&self, target: &Arc<Target>, choose: impl Fn(&mut Connection) -> bool) -> Vec<Slot> {
        let mut slots = self.slots();
        slots.retain(|slot| {
            slot.lock()
                .as_mut()
                .is_some_and(|connection| Arc::ptr_eq(target, &connection.relay.link.target) && choose(connection))
        });
        slots
    }

    pub(super) fn reset(&self, target: &Arc<Target>, reason: ResetReason) {
        for slot in self.slots_to(target, |_| true) {
            reset_if(&slot, reason, |_| true);
        }
    }

    /// Where the connections to a target have led.
    pub(super) fn peers(&self, target: &Arc<Target>) -> BTreeSet<SocketAddr> {
        let slots = self.slots_to(target, |_| true).into_iter();
        slots
            .filter_map(|slot| Some(slot.lock().as_ref()?.relay.link.peer))
            .collect()
    }

    pub(super) fn reset_at(&self, peer: SocketAddr, reason: ResetReason) {
        for slot in self.slots() {
            reset_if(&slot, reason, |connection| connection.relay.link.peer == peer);
        }
    }

    /// Resets the connections to a target in a background task. Each waits a random part of `CLOSING_INTERVAL`, and is
    /// then reset at its next pause, or after `patience` at the latest.
    pub(super) fn close(
        &self,
        target: &Arc<Target>,
        reason: ResetReason,
        patience: Duration,
        random: &dyn Fn() -> u32,
    ) {
        // This marks each connection as closing, and skips those that an earlier call has marked.
        let slots = self.slots_to(target, |connection| {
            !std::mem::replace(&mut connection.is_closing, true)
        });
        Self::close_these(slots, reason, patience, random);
    }

    pub(super) fn close_all(&self, patience: Duration, random: &dyn Fn() -> u32) {
        Self::close_these(self.slots(), ResetReason::Removed, patience, random);
    }

    fn close_these(slots: Vec<Slot>, reason: ResetReason, patience: Duration, random: &dyn Fn() -> u32) {
        let mut closing = Vec::new();
        for slot in slots {
            let from = Instant::now() + retry::spread(CLOSING_INTERVAL, random());
            closing.push((slot, from));
        }
        if closing.is_empty() {
            return;
        }
        tokio::spawn(async move {
            while !closing.is_empty() {
                sleep(QUIET_INTERVAL).await;
                let now = Instant::now();
                closing.retain(|(slot, from)| {
                    let is_quiet = |relay: &Relay| relay.is_answered() && now >= relay.moved_at + QUIET_INTERVAL;
                    reset_if(slot, reason, |connection| {
                        now >= *from + patience || (now >= *from && is_quiet(&connection.relay))
                    });
                    slot.lock().is_some()
                });
            }
        });
    }

    /// Resets the half-closed connection that is silent longest. Returns whether there was one.
    pub(super) fn evict(&self) -> bool {
        let mut half_closed = self.half_closed.lock();
        half_closed.take_if(|(found_at, _)| found_at.elapsed() >= EVICTION_INTERVAL);
        let (_, slots) = half_closed.get_or_insert_with(|| {
            let slots = self.find_evictable();
            (Instant::now(), slots)
        });
        while let Some(slot) = slots.pop() {
            // The connection may have passed bytes since the search.
            if reset_if(&slot, ResetReason::Evicted, |connection| {
                connection.evictable_since().is_some()
            }) {
                return true;
            }
        }
        false
    }

    /// The connections that may be evicted, with the most silent last.
    fn find_evictable(&self) -> Vec<Slot> {
        let mut found = Vec::new();
        for slot in self.slots() {
            let since = slot.lock().as_ref().and_then(Connection::evictable_since);
            if let Some(since) = since {
                found.push((since, slot));
            }
        }
        found.sort_by_key(|(since, _)| std::cmp::Reverse(*since));
        found.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Resets the connections whose bytes have been ignored for about `lost_after`, and turns on TCP keepalive for new
    /// connections. Returns the servers that ignore some bytes. The forwarder calls it about once a second.
    pub(super) async fn reset_lost_and_find_stalled(&self, lost_after: Duration) -> Ignoring {
        let keepalive = Keepalive::within(lost_after);
        let mut found = Ignoring::default();
        for slot in self.slots() {
            tokio::task::consume_budget().await;
            reset_if(&slot, ResetReason::Lost, |connection| {
                // Most connections end before they need keepalives.
                if !connection.has_keepalive {
                    connection.has_keepalive = sockets::keep_alive(&connection.relay.server, keepalive).is_ok();
                }
                let Some(silence) = sockets::stalled_for(&connection.relay.server) else {
                    connection.stall = Stall::default();
                    return false;
                };
                if Stall::needs_trace(silence) {
                    found.stalled.insert(connection.relay.link.peer);
                }
                if let Some(sent) = connection.overdue() {
                    let link = &connection.relay.link;
                    let (_, longest) = found
                        .overdue
                        .entry(link.peer)
                        .or_insert((link.target.clone(), Duration::ZERO));
                    *longest = sent.first_timeout().max(*longest);
                }
                connection.stall.is_lost(silence, lost_after)
            });
        }
        found
    }

    /// Resets the connections to a server that have missed several retransmissions.
    pub(super) fn reset_overdue(&self, server: SocketAddr) {
        for slot in self.slots() {
            reset_if(&slot, ResetReason::Lost, |connection| {
                connection.relay.link.peer == server && connection.overdue().is_some()
            });
        }
    }

    /// Applies the result of a trace to the stalled connections of that server, and resets those that cannot recover.
    pub(super) fn apply_trace(&self, server: SocketAddr, path: Path) {
        for slot in self.slots() {
            reset_if(&slot, ResetReason::Lost, |Connection { relay, stall, .. }| {
                if relay.link.peer == server
                    && let Some(silence) = sockets::stalled_for(&relay.server)
                {
                    // A connection cannot recover if this host has lost the connection's local IP address.
                    let has_source = relay.server.local_addr().is_ok_and(|at| sockets::is_own(at.ip()));
                    *stall = stall.traced(path, silence, has_source);
                }
                *stall == Stall::Lost
            });
        }
    }
}
