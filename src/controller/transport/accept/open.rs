//! Keeps track of the open connections of one port, and decides which of them is closed to make room for another.
//!
//! A new connection passes through the stages of `Stage`. While it is in a stage, it can be displaced, which means
//! closed to make room. It settles when it leaves the stages. An identity is a `Bearer`, which is a certificate's owner
//! together with its issue time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::admission::SourceAddress;
use super::{Limits, PACED_IDENTITIES_MAX};
use pilothouse_domain::access::{Bearer, Caller};
use pilothouse_domain::rate_limit::KeyedLimiter;
use pilothouse_domain::timing::millis;

#[derive(Debug)]
pub(super) struct Open {
    limits: Limits,
    registry: Mutex<Registry>,
    /// Origin of the limiter's timestamps.
    began: Instant,
    /// Limits how often each identity connects; `None` on a port without that limit.
    paced: Option<Mutex<KeyedLimiter<Bearer>>>,
}

/// Connections are numbered in order, so the first in a set is the oldest.
#[derive(Debug, Default)]
struct Registry {
    /// The counter that numbers the connections, and also their entries into a stage.
    next: u64,
    handles: BTreeMap<u64, Handle>,
    /// One entry for each [`Stage`], which is the index.
    stages: [Displaceable; 3],
    /// The TLS connections without a valid certificate, on a port that limits them.
    anonymous: BTreeSet<u64>,
    identities: BTreeMap<Bearer, BTreeSet<u64>>,
}

/// What a new connection waits for. Each stage has its own limit, so that a burst of arrivals displaces no handshake.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stage {
    /// The peer's first bytes; or its first request, if it has no certificate.
    Silent,
    /// The turn of its handshake.
    Queued,
    /// The peer's part of the handshake.
    Unfinished,
}

/// The connections in one stage, by source address.
#[derive(Debug, Default)]
struct Displaceable {
    /// For each source, the numbers of its connections, keyed by the order in which they entered the stage.
    by_source: BTreeMap<SourceAddress, BTreeMap<u64, u64>>,
    count: usize,
}

impl Displaceable {
    fn insert(&mut self, source: SourceAddress, since: u64, number: u64) {
        let theirs = self.by_source.entry(source).or_default();
        if theirs.insert(since, number).is_none() {
            self.count += 1;
        }
    }

    fn remove(&mut self, source: SourceAddress, since: u64) {
        let Some(theirs) = self.by_source.get_mut(&source) else {
            return;
        };
        if theirs.remove(&since).is_some() {
            self.count -= 1;
        }
        if theirs.is_empty() {
            self.by_source.remove(&source);
        }
    }

    /// Removes the oldest connection of the source that has the most, and returns its number. Among such sources, the
    /// oldest connection decides and not the address, because an attacker chooses addresses.
    fn pop(&mut self) -> Option<u64> {
        let (source, theirs) = self
            .by_source
            .iter()
            .max_by_key(|(_, theirs)| (theirs.len(), Reverse(theirs.keys().next())))?;
        let source = *source;
        let (&since, &oldest) = theirs.first_key_value()?;
        self.remove(source, since);
        Some(oldest)
    }
}

#[derive(Debug)]
struct Handle {
    close: CancellationToken,
    /// `None` until the peer is identified.
    caller: Option<Caller>,
    /// The connection's key in its stage.
    since: u64,
}

impl Registry {
    /// Takes a connection out of its stage, so that it can no longer be displaced.
    fn settle(&mut self, source: SourceAddress, number: u64) {
        if let Some(handle) = self.handles.get(&number) {
            self.stages
                .iter_mut()
                .for_each(|stage| stage.remove(source, handle.since));
        }
    }

    /// Moves a connection into a stage. If that exceeds the stage's limit, one of its connections is closed.
    fn enter_stage(&mut self, stage: Stage, source: SourceAddress, number: u64, limits: &Limits) {
        self.settle(source, number);
        let most = if matches!(stage, Stage::Silent) {
            limits.silent
        } else {
            limits.unfinished
        };
        let since = self.next;
        self.next += 1;
        let Some(handle) = self.handles.get_mut(&number) else {
            return;
        };
        handle.since = since;
        let in_stage = &mut self.stages[stage as usize];
        in_stage.insert(source, since, number);
        let oldest = if in_stage.count > most { in_stage.pop() } else { None };
        self.cancel(oldest);
    }

    /// Tells the connection with this number to close; `None` closes nothing.
    fn cancel(&self, number: Option<u64>) {
        if let Some(handle) = number.and_then(|number| self.handles.get(&number)) {
            handle.close.cancel();
        }
    }
}

/// Removes the oldest connection from a set that exceeds its limit, and returns its number for the caller to close it.
fn excess(set: &mut BTreeSet<u64>, limit: usize) -> Option<u64> {
    if set.len() > limit { set.pop_first() } else { None }
}

impl Open {
    pub(super) fn new(limits: Limits) -> Self {
        let paced = limits
            .pace
            .map(|rate| Mutex::new(KeyedLimiter::new(rate, PACED_IDENTITIES_MAX)));
        Self {
            limits,
            registry: Mutex::default(),
            began: Instant::now(),
            paced,
        }
    }

    /// Waits until this identity may connect again, and counts the connection against its rate.
    pub(super) async fn wait_for_connection_rate(&self, caller: &Caller) {
        let (Some(paced), Some(bearer)) = (&self.paced, caller.bearer()) else {
            return;
        };
        loop {
            let turn = paced.lock().take(&bearer, millis(self.began.elapsed()));
            match turn {
                Ok(()) => return,
                Err(too_soon) => tokio::time::sleep(Duration::from_millis(too_soon.retry_after_ms)).await,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    /// Registers a connection whose peer is not known yet, as silent. That may displace another silent connection.
    pub(super) fn enter(self: &Arc<Self>, place: OwnedSemaphorePermit, source: SourceAddress) -> Entry {
        let mut registry = self.lock();
        let number = registry.next;
        registry.next += 1;
        let close = CancellationToken::new();
        registry.handles.insert(
            number,
            Handle {
                close: close.clone(),
                caller: None,
                since: 0,
            },
        );
        registry.enter_stage(Stage::Silent, source, number, &self.limits);
        Entry {
            open: Arc::clone(self),
            number,
            source,
            close,
            _place: place,
        }
    }

    /// Closes a connection of the fullest stage, where a flood would be. If the stages are empty, nothing is closed.
    pub(super) fn make_room(&self) {
        let mut registry = self.lock();
        let oldest = registry
            .stages
            .iter_mut()
            .max_by_key(|stage| stage.count)
            .and_then(Displaceable::pop);
        registry.cancel(oldest);
    }

    pub(super) fn close_all(&self) {
        self.lock().handles.values().for_each(|handle| handle.close.cancel());
    }

    pub(super) fn close(&self, bearer: &Bearer) -> usize {
        let registry = self.lock();
        let Some(theirs) = registry.identities.get(bearer) else {
            return 0;
        };
        theirs.iter().for_each(|number| registry.cancel(Some(*number)));
        theirs.len()
    }

    pub(super) fn identities(&self) -> Vec<Bearer> {
        self.lock().identities.keys().cloned().collect()
    }

    pub(super) fn count(&self) -> usize {
        self.lock().handles.len()
    }
}

/// The registration of an open connection; dropping it removes the connection from the registry.
#[derive(Debug)]
pub(super) struct Entry {
    open: Arc<Open>,
    number: u64,
    source: SourceAddress,
    close: CancellationToken,
    _place: OwnedSemaphorePermit,
}

impl Entry {
    /// Cancelled when the connection has to be closed.
    pub(super) fn closed(&self) -> CancellationToken {
        self.close.clone()
    }

    /// Sets the identity of the peer. Closes the oldest connection if the identity now has too many, or if too many
    /// have none.
    pub(super) fn identify(&self, caller: &Caller) {
        let mut registry = self.open.lock();
        let Some(handle) = registry.handles.get_mut(&self.number) else {
            return;
        };
        handle.caller = Some(caller.clone());
        let oldest = match (caller.bearer(), self.open.limits.anonymous) {
            (Some(bearer), _) => {
                let theirs = registry.identities.entry(bearer).or_default();
                theirs.insert(self.number);
                excess(theirs, self.open.limits.per_identity)
            }
            (None, Some(limits)) if caller.is_stranger() => {
                registry.anonymous.insert(self.number);
                excess(&mut registry.anonymous, limits.connections)
            }
            _ => None,
        };
        registry.cancel(oldest);
    }

    pub(super) const fn source(&self) -> SourceAddress {
        self.source
    }

    /// Takes the connection out of its stage, so that it is not displaced. The limits of `identify` still apply to it.
    pub(super) fn settle(&self) {
        self.open.lock().settle(self.source, self.number);
    }

    pub(super) fn enter_stage(&self, stage: Stage) {
        self.open
            .lock()
            .enter_stage(stage, self.source, self.number, &self.open.limits);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut registry = self.open.lock();
        registry.settle(self.source, self.number);
        registry.anonymous.remove(&self.number);
        let caller = registry.handles.remove(&self.number).and_then(|handle| handle.caller);
        let Some(bearer) = caller.and_then(|caller| caller.bearer()) else {
            return;
        };
        if let Some(theirs) = registry.identities.get_mut(&bearer) {
            theirs.remove(&self.number);
            if theirs.is_empty() {
                registry.identities.remove(&bearer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_of_equally_many_is_displaced_whatever_its_address() {
        let mut stage = Displaceable::default();
        for (number, last) in (0..).zip([2, 1, 3]) {
            stage.insert(Some([192, 0, 2, last].into()).into(), number, number);
        }
        assert_eq!([stage.pop(), stage.pop()], [Some(0), Some(1)]);
    }
}
