//! Resolves host names. Concurrent look-ups of one name share a result, and each look-up has its own deadline. The
//! resolver remembers the last good addresses of each name, in case the nameservers fail.
//!
//! The last good addresses have two sources. `connect` stores the addresses of a name after a connection has succeeded.
//! `ServerName` stores those of each successful look-up, under a key of its own. A router saves them on disk, and
//! passes them to `restore` at its next start.
//!
//! Terms: last good addresses in `net/lib.rs`.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use super::host_files::is_localhost;

/// Deadline of a look-up: enough for two nameservers that each time out after the usual five seconds.
pub const RESOLVE_MS_MAX: u64 = 10_000;
/// Most concurrent look-ups; others wait, within their deadline. No process dials more endpoints at once.
pub(super) const LOOKUPS_MAX: usize = 32;
/// Most addresses used of one name, so that a dial with attempts 250 ms apart stays short.
pub const ADDRESSES_MAX: usize = 8;
/// Most names with remembered addresses: enough for each endpoint of a full controller list.
pub const REMEMBERED_MAX: usize = 512;

/// The last good addresses by name. The address that last accepted a connection comes first.
pub type LastGoodAddresses = BTreeMap<String, Vec<IpAddr>>;

/// The source of addresses: the hosts file and DNS, or a fake in tests.
pub trait Lookup: fmt::Debug + Send + Sync + 'static {
    /// Sends addresses to `found` as they arrive, and returns when the look-up has ended, with the reason if it failed.
    fn resolve(&self, name: String, found: AddressSink) -> BoxFuture<'static, Result<(), String>>;
}

/// Receives the addresses of a running look-up.
#[derive(Debug, Clone)]
pub struct AddressSink(Arc<watch::Sender<LookupState>>);

impl AddressSink {
    /// Adds addresses, ignoring duplicates.
    pub fn add(&self, addresses: &[IpAddr]) {
        self.0.send_if_modified(|progress| {
            let before = progress.addresses.len();
            for address in addresses {
                if !progress.addresses.contains(address) {
                    progress.addresses.push(*address);
                }
            }
            progress.addresses.len() > before
        });
    }

    /// Notes that the query for this family got no answer, so its earlier addresses may still be right.
    pub(super) fn note_unanswered(&self, family: Family) {
        self.0.send_modify(|progress| progress.unanswered.push(family));
    }

    /// Notes that the nameservers have answered, and know no address.
    pub(super) fn note_no_address(&self) {
        self.0.send_modify(|progress| progress.is_denied = true);
    }

    /// Notes for how long an answer may be used. The shortest time counts.
    pub(super) fn limit_ttl(&self, ttl: Duration) {
        self.0
            .send_modify(|progress| progress.ttl = Some(progress.ttl.map_or(ttl, |known| known.min(ttl))));
    }
}

/// The state of one look-up, which its callers watch.
#[derive(Debug, Clone, Default)]
pub(super) struct LookupState {
    pub(super) addresses: Vec<IpAddr>,
    /// `None` while the look-up runs.
    pub(super) outcome: Option<Result<(), String>>,
    /// `None` if no nameserver gave the addresses.
    pub(super) ttl: Option<Duration>,
    /// The families for which a query got no answer.
    unanswered: Vec<Family>,
    /// Whether the nameservers have answered that the name has no address.
    pub(super) is_denied: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Ipv4,
    Ipv6,
}

impl LookupState {
    /// Whether the look-up says nothing about an address that an earlier one has found, because the query for that
    /// address's family got no answer.
    pub(super) fn leaves_open(&self, earlier: &IpAddr) -> bool {
        let family = if earlier.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 };
        self.unanswered.contains(&family) && self.addresses.iter().all(|found| found.is_ipv4() != earlier.is_ipv4())
    }
}

/// The look-ups of a name that have failed in a row.
#[derive(Debug, Clone)]
pub struct Unresolved {
    pub since: Instant,
    /// Since when the nameservers have said that the name has no address; `None` if they merely fail.
    pub denied_since: Option<Instant>,
    pub reason: String,
}

/// What the users of a `ServerName` share with the task that looks the name up every few seconds.
#[derive(Debug)]
pub(super) struct NameInUse {
    /// When the task started.
    pub(super) began: Instant,
    /// When the name was last used. The task ends after a while without a use.
    pub(super) used: Mutex<Instant>,
    /// A user that suspects that the addresses are outdated notifies this, to bring the next look-up forward.
    pub(super) doubts: Notify,
    /// `None` unless the last look-up has failed.
    pub(super) unresolved: Mutex<Option<Unresolved>>,
    /// The outcome of the last look-up; `None` during the first.
    pub(super) outcome: watch::Sender<Option<Result<(), String>>>,
}

impl NameInUse {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            used: Instant::now().into(),
            doubts: Notify::new(),
            unresolved: Mutex::default(),
            outcome: watch::Sender::default(),
        }
    }
}

/// Resolves names. Clones share their look-ups and remembered addresses.
#[derive(Debug, Clone)]
pub struct Resolver(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    lookup: Arc<dyn Lookup>,
    /// The look-ups in progress, by name.
    running: Mutex<HashMap<String, watch::Receiver<LookupState>>>,
    /// The names that a task of `ServerName` refreshes. An entry is dead once its task has ended.
    in_use: Mutex<HashMap<String, Weak<NameInUse>>>,
    slots: Arc<Semaphore>,
    remembered: watch::Sender<LastGoodAddresses>,
    within: Duration,
}

impl Resolver {
    /// Creates a resolver that looks names up with `lookup`, each for at most `within`.
    pub fn new(lookup: Arc<dyn Lookup>, within: Duration) -> Self {
        let slots = Arc::new(Semaphore::new(LOOKUPS_MAX));
        Self(Arc::new(Inner {
            lookup,
            running: Mutex::default(),
            in_use: Mutex::default(),
            slots,
            remembered: watch::Sender::default(),
            within,
        }))
    }

    /// Checks that a name resolves now, without earlier results and without a connection.
    pub async fn check(&self, name: &str) -> Result<(), String> {
        let mut progress = self.resolve(name);
        let ended = progress.wait_for(|progress| progress.outcome.is_some()).await;
        ended
            .ok()
            .and_then(|progress| progress.outcome.clone())
            .unwrap_or_else(|| Err("the process ends".into()))
    }

    /// Starts a look-up, or joins the one that runs for this name. It continues until its deadline even if the caller
    /// goes away, but does not delay the end of the process.
    pub(super) fn resolve(&self, name: &str) -> watch::Receiver<LookupState> {
        if is_localhost(name) {
            let addresses = vec![IpAddr::from([127, 0, 0, 1]), IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)];
            let (_, finished) = watch::channel(LookupState {
                addresses,
                outcome: Some(Ok(())),
                ..LookupState::default()
            });
            return finished;
        }
        let mut running = self.running();
        // A look-up whose runtime has shut down is closed without an outcome.
        if let Some(progress) = running.get(name).filter(|progress| progress.has_changed().is_ok()) {
            return progress.clone();
        }
        let (sender, progress) = watch::channel(LookupState::default());
        running.insert(name.to_owned(), progress.clone());
        drop(running);
        tokio::spawn(self.clone().look_up(name.to_owned(), AddressSink(Arc::new(sender))));
        progress
    }

    async fn look_up(self, name: String, found: AddressSink) {
        let resolving = async {
            let _slot = self.0.slots.acquire().await;
            self.0.lookup.resolve(name.clone(), found.clone()).await
        };
        let within = self.0.within;
        let silent = || Err(format!("no nameserver answered within {within:?}"));
        let outcome = tokio::time::timeout(within, resolving).await;
        self.running().remove(&name);
        found.0.send_modify(|progress| {
            // The look-up has succeeded if it found any address, even if it timed out afterwards.
            let outcome = outcome.unwrap_or_else(|_| silent());
            progress.outcome = Some(if progress.addresses.is_empty() { outcome } else { Ok(()) });
        });
    }

    pub fn last_good(&self, name: &str) -> Vec<IpAddr> {
        self.0.remembered.borrow().get(&key(name)).cloned().unwrap_or_default()
    }

    pub fn watch_last_good(&self) -> watch::Receiver<LastGoodAddresses> {
        self.0.remembered.subscribe()
    }

    /// Adds the addresses that an earlier process saved. Newer ones of this process take precedence. Subscribers of
    /// `watch_last_good` are not notified.
    pub fn restore(&self, remembered: LastGoodAddresses) {
        self.0.remembered.send_if_modified(|known| {
            for (name, addresses) in remembered {
                if known.len() < REMEMBERED_MAX {
                    known.entry(name).or_insert(addresses);
                }
            }
            false
        });
    }

    /// Stores `resolved` as the last good addresses of `name`, with `working` first. `working` is the address to try
    /// first, usually because a connection to it has succeeded. Does nothing if `working` is not in `resolved`.
    pub(super) fn store_last_good(&self, name: &str, working: IpAddr, resolved: &[IpAddr]) {
        // `working` may come from an earlier look-up, and then it says nothing about the addresses of this one.
        if !resolved.contains(&working) || is_localhost(name) {
            return;
        }
        let others = resolved.iter().copied().filter(|other| *other != working);
        let addresses: Vec<_> = std::iter::once(working).chain(others).take(ADDRESSES_MAX).collect();
        let name = key(name);
        self.0.remembered.send_if_modified(|known| {
            if known.get(&name) == Some(&addresses) {
                return false;
            }
            if known.len() >= REMEMBERED_MAX && !known.contains_key(&name) {
                known.pop_first();
            }
            known.insert(name, addresses);
            true
        });
    }

    /// Forgets the last good addresses of a name, because another process answers there.
    pub fn forget(&self, name: &str) {
        self.0
            .remembered
            .send_if_modified(|known| known.remove(&key(name)).is_some());
    }

    pub(super) fn names_in_use(&self) -> MutexGuard<'_, HashMap<String, Weak<NameInUse>>> {
        self.0.in_use.lock()
    }

    fn running(&self) -> MutexGuard<'_, HashMap<String, watch::Receiver<LookupState>>> {
        self.0.running.lock()
    }
}

/// Normalises a name: the trailing dot and the case do not matter.
fn key(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
