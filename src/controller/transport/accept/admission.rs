//! Decides which handshake runs next. A handshake costs a core about a millisecond, so only some begin at a time, and
//! the others wait in order of arrival. Each source address has its own queue, and the queues take turns: a source that
//! floods delays only itself. A connection that has waited half as long as clients do is rejected, before any work is
//! done for it. Rejecting it at once would only bring it back sooner.
//!
//! A turn is the right to run one step of a handshake. It covers the response to what the peer has sent, but no wait
//! for the peer, who may be far away or hostile. Each later step of a handshake needs a turn as well. Otherwise a peer
//! could spend its turn on a single byte, and then get the expensive signature without a turn.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// Most handshakes that advance in one round of the runtime's tasks. The rounds thus stay short however many clients come,
/// and what has begun is finished soon.
pub const HANDSHAKES_MAX: usize = 32;
/// Longest wait for the first turn of a handshake: clients try an address for two seconds in all.
pub const WAITS_MAX: Duration = Duration::from_secs(1);

/// The source of a connection: an IPv4 address, or an IPv6 /64 network, which belongs to one customer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceAddress(Option<IpAddr>);

impl From<Option<IpAddr>> for SourceAddress {
    fn from(address: Option<IpAddr>) -> Self {
        const NETWORK: u128 = !0 << 64;
        Self(address.map(|address| match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6((u128::from(address) & NETWORK).into()),
            v4 @ IpAddr::V4(_) => v4,
        }))
    }
}

impl SourceAddress {
    pub(super) fn is_loopback(self) -> bool {
        // `::1` has lost its last bits.
        self.0
            .is_some_and(|address| address.is_loopback() || address == Ipv6Addr::UNSPECIFIED)
    }
}

impl std::fmt::Display for SourceAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(IpAddr::V4(address)) => address.fmt(f),
            Some(IpAddr::V6(network)) => write!(f, "{network}/64"),
            None => f.write_str("an unknown address"),
        }
    }
}

/// The queues of all sources.
#[derive(Debug)]
struct Queues<T> {
    /// The number of turns that nobody holds.
    free: usize,
    queues: BTreeMap<SourceAddress, VecDeque<T>>,
    /// Sources that have a queue, the next one first.
    order: VecDeque<SourceAddress>,
}

impl<T> Queues<T> {
    const fn new(free: usize) -> Self {
        Self {
            free,
            queues: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }

    /// Admits a connection, or lets it wait.
    fn arrive(&mut self, source: SourceAddress, step: Step, waiter: T) -> Arrival {
        if self.free > 0 {
            self.free -= 1;
            return Arrival::Admitted;
        }
        let queue = self.queues.entry(source).or_default();
        if queue.is_empty() {
            self.order.push_back(source);
        }
        match step {
            Step::First => queue.push_back(waiter),
            Step::Later => queue.push_front(waiter),
        }
        Arrival::Waits
    }

    /// Ends a turn, and returns the waiting connection that gets it next. If none waits, the turn becomes free.
    fn leave(&mut self) -> Option<T> {
        let Some(source) = self.order.pop_front() else {
            self.free += 1;
            return None;
        };
        let next = self.queues.get_mut(&source).and_then(VecDeque::pop_front);
        if self.queues.get(&source).is_some_and(|queue| !queue.is_empty()) {
            self.order.push_back(source);
        } else {
            self.queues.remove(&source);
        }
        next
    }
}

/// A handshake that has begun comes before the new ones of its source, so that no work is lost.
#[derive(Debug, Clone, Copy)]
enum Step {
    First,
    Later,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Arrival {
    Admitted,
    Waits,
}

/// The handshakes of one port.
#[derive(Debug, Clone)]
pub(super) struct Admission(Arc<Mutex<Queues<oneshot::Sender<HandshakePermit>>>>);

impl Admission {
    /// `at_work` is the number of turns that can be held at the same time.
    pub(super) fn new(at_work: usize) -> Self {
        Self(Arc::new(Mutex::new(Queues::new(at_work))))
    }

    /// Waits for the first turn of a handshake; `None` if that takes too long.
    pub(super) async fn turn(&self, source: SourceAddress) -> Option<HandshakePermit> {
        tokio::time::timeout(WAITS_MAX, self.wait(source, Step::First))
            .await
            .ok()
    }

    /// Runs a handshake to its end, with a turn for each step. The caller sets the deadline.
    pub(super) async fn run<T>(
        &self,
        source: SourceAddress,
        mut turn: HandshakePermit,
        handshake: impl Future<Output = T>,
    ) -> T {
        let mut handshake = pin!(handshake);
        let can_advance = Arc::new(CanAdvance::default());
        let waker = Waker::from(Arc::clone(&can_advance));
        loop {
            if let Poll::Ready(ended) = handshake.as_mut().poll(&mut Context::from_waker(&waker)) {
                return ended;
            }
            // The turn is kept while the other tasks run once. That limits the steps in one round of the runtime's
            // tasks.
            tokio::task::yield_now().await;
            drop(turn);
            can_advance.0.notified().await;
            turn = self.wait(source, Step::Later).await;
        }
    }

    /// Waits for a turn. This is cancel safe: a connection that gives up is skipped.
    async fn wait(&self, source: SourceAddress, step: Step) -> HandshakePermit {
        let (admit, admitted) = oneshot::channel();
        if self.0.lock().arrive(source, step, admit) == Arrival::Admitted {
            return HandshakePermit(Some(self.clone()));
        }
        admitted.await.expect("the queue drops a sender only by sending")
    }

    fn pass_turn_on(&self) {
        while let Some(next) = { self.0.lock().leave() } {
            match next.send(HandshakePermit(Some(self.clone()))) {
                Ok(()) => return,
                // This connection has stopped waiting. The returned turn is emptied, so that dropping it passes nothing
                // on, and the loop tries the next connection.
                Err(mut turn) => turn.0 = None,
            }
        }
    }
}

/// The waker of a handshake, which notes that its peer has sent more.
#[derive(Debug, Default)]
struct CanAdvance(Notify);

impl Wake for CanAdvance {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// The right to one step of a handshake. Dropping it passes it on, unless it holds `None`.
#[derive(Debug)]
pub(super) struct HandshakePermit(Option<Admission>);

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        if let Some(admission) = self.0.take() {
            admission.pass_turn_on();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(last: u8) -> SourceAddress {
        Some(IpAddr::from([192, 0, 2, last])).into()
    }

    #[test]
    fn sources_take_turns_and_each_is_served_in_order() {
        let mut queues = Queues::new(1);
        assert_eq!(queues.arrive(source(1), Step::First, 'a'), Arrival::Admitted);
        for (from, who) in [(1, 'b'), (1, 'c'), (1, 'd'), (2, 'x')] {
            assert_eq!(queues.arrive(source(from), Step::First, who), Arrival::Waits);
        }
        queues.arrive(source(1), Step::Later, 'A');
        let next: String = (0..6).filter_map(|_| queues.leave()).collect();
        assert_eq!(next, "Axbcd");
        assert_eq!(
            queues.arrive(source(3), Step::First, 'z'),
            Arrival::Admitted,
            "the place is free again"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn rejects_a_connection_before_its_client_gives_up() {
        let (admission, began) = (Admission::new(0), tokio::time::Instant::now());
        assert!(admission.turn(source(1)).await.is_none());
        assert!(began.elapsed() <= pilothouse_net::ADDRESS_TIMEOUT / 2);
    }

    #[test]
    fn an_ipv6_network_is_one_source() {
        let source = |text: &str| SourceAddress::from(Some(text.parse().unwrap()));
        assert_eq!(source("2001:db8:1:2::1"), source("2001:db8:1:2:ffff::9"));
        assert_ne!(source("2001:db8:1:2::1"), source("2001:db8:1:3::1"));
        assert_eq!(source("::ffff:192.0.2.1"), source("192.0.2.1"));
    }

    #[tokio::test]
    async fn passes_an_abandoned_turn_to_the_next_connection() {
        let admission = Admission::new(1);
        let first = admission.turn(source(1)).await.unwrap();
        let mut gone = Box::pin(admission.turn(source(1)));
        assert!(futures::poll!(&mut gone).is_pending());
        let mut next = Box::pin(admission.turn(source(1)));
        assert!(futures::poll!(&mut next).is_pending());
        drop(gone);
        drop(first);
        drop(next.await.unwrap());
        assert!(admission.turn(source(2)).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn rest_of_a_split_hello_waits_for_a_turn() {
        let admission = Admission::new(1);
        let (send_rest, rest) = oneshot::channel();
        let mut split = pin!(admission.run(source(1), admission.turn(source(1)).await.unwrap(), rest));
        assert!(tokio::time::timeout(WAITS_MAX, &mut split).await.is_err());
        let other = admission
            .turn(source(2))
            .await
            .expect("a handshake that waits for its peer has no turn");
        send_rest.send(()).unwrap();
        assert!(tokio::time::timeout(2 * WAITS_MAX, &mut split).await.is_err());
        drop(other);
        split.await.unwrap();
    }
}
