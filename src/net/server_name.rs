//! The host name of a server of the operator's application, to which the controllers' health checks and the routers'
//! forwarders (TCP proxies) connect. While the name is in use, a task looks it up every few seconds.
//!
//! The TTL is ignored: Docker answers with ten minutes, and gives the address to another container a second later. The
//! controllers decide whether a server is healthy by its name, so they and the routers must agree on where that name
//! leads.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::connect::{LATE_AFTER, choose};
use super::host_files::is_localhost;
use super::resolver::{ADDRESSES_MAX, LookupState, NameInUse, Resolver, Unresolved};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::retry::spread;

/// Longest time between two look-ups. Up to an eighth is taken off, so that the routers of a fleet drift apart.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Shortest time between two look-ups.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// Time without a use after which the look-ups end.
const UNUSED_AFTER: Duration = Duration::from_secs(30);

/// The host name of a server. All values with the same name and resolver share their look-ups.
#[derive(Debug, Clone)]
pub struct ServerName {
    name: String,
    /// Its key among the addresses that the resolver remembers: the name after a `!`. A connection to a controller of
    /// that name has the plain name as its key, whose addresses change only once a controller answers there. The keys
    /// of servers sort first, so they are dropped first at the limit.
    key: String,
    resolver: Resolver,
}

impl ServerName {
    /// The host of an endpoint, with the resolver of this process; `None` for an IP address.
    pub fn of(endpoint: &Endpoint) -> Option<Self> {
        let is_name = endpoint.address().is_none();
        is_name.then(|| Self::new(Resolver::system(), endpoint.name_to_resolve()))
    }

    pub(super) fn new(resolver: &Resolver, name: String) -> Self {
        Self {
            key: format!("!{name}"),
            name,
            resolver: resolver.clone(),
        }
    }

    /// The addresses, in the order in which to try them. The call counts as a use. If the name was not in use, this
    /// waits briefly for a fresh answer. If no address is known, it waits until the first look-up has ended.
    ///
    /// # Errors
    /// The reason, if the name has never resolved.
    pub async fn addresses(&self) -> Result<Vec<IpAddr>, String> {
        let in_use = self.in_use();
        let mut outcome = in_use.outcome.subscribe();
        let _ = timeout_at(in_use.began + LATE_AFTER, outcome.wait_for(Option::is_some)).await;
        // `in_use` holds the sender of `outcome`. Without this reference, the wait below ends if the task does.
        drop(in_use);
        if self.known().is_empty() {
            let _ = outcome.wait_for(Option::is_some).await;
        }
        self.known_or(outcome.borrow().clone())
    }

    /// The addresses of the last successful look-up, however old it is. If there was none, they are the addresses that
    /// `connect` has remembered for the same name, if any.
    pub fn known(&self) -> Vec<IpAddr> {
        if is_localhost(&self.name) {
            return self.resolver.resolve(&self.name).borrow().addresses.clone();
        }
        match self.resolver.last_good(&self.key) {
            known if known.is_empty() => self.resolver.last_good(&self.name),
            known => known,
        }
    }

    /// Says where the name leads, for the message of a failed connection; `None` if it has never resolved.
    pub fn resolution(&self) -> Option<String> {
        let mut addresses = self.known();
        // Controllers compare their messages, and a nameserver may rotate its answers.
        addresses.sort();
        let first = addresses.first()?;
        let mut text = format!("its name resolves to {first}");
        match addresses[1..] {
            [] => {}
            [second] => text += &format!(" and {second}"),
            ref others => text += &format!(" and {} more", others.len()),
        }
        // Debian maps a host's own name to 127.0.1.1, where a server often does not listen.
        if first.is_loopback() && !is_localhost(&self.name) {
            text += ", which is loopback: see /etc/hosts";
        }
        Some(text)
    }

    /// Puts an address first, because it has accepted a connection.
    pub fn prefer(&self, address: IpAddr) {
        self.resolver.store_last_good(&self.key, address, &self.known());
    }

    /// Starts the periodic look-ups or keeps them running, without waiting for an answer.
    pub fn keep_fresh(&self) {
        self.in_use();
    }

    /// Why the name does not resolve; `None` if the last look-up found an address, or none has ended yet. The call
    /// counts as a use.
    pub fn unresolved(&self) -> Option<Unresolved> {
        self.in_use().unresolved.lock().clone()
    }

    /// Brings the next look-up forward, because the server may have moved. A name that is not in use has none.
    pub fn doubt(&self) {
        let names = self.resolver.names_in_use();
        if let Some(in_use) = names.get(&self.name).and_then(Weak::upgrade) {
            in_use.doubts.notify_one();
        }
    }

    /// Notes a use, and starts the look-ups unless they run.
    fn in_use(&self) -> Arc<NameInUse> {
        let mut names = self.resolver.names_in_use();
        if let Some(in_use) = names.get(&self.name).and_then(Weak::upgrade) {
            *in_use.used.lock() = Instant::now();
            return in_use;
        }
        let in_use = Arc::new(NameInUse::new());
        names.retain(|_, other| other.strong_count() > 0);
        names.insert(self.name.clone(), Arc::downgrade(&in_use));
        tokio::spawn(self.clone().refresh(in_use.clone()));
        in_use
    }

    /// The task that looks the name up repeatedly. It ends once the name has not been used for `UNUSED_AFTER`.
    async fn refresh(self, in_use: Arc<NameInUse>) {
        loop {
            let began = Instant::now();
            let mut look_up = self.resolver.resolve(&self.name);
            let _ = look_up.wait_for(|progress| progress.outcome.is_some()).await;
            let progress = look_up.borrow().clone();
            self.remember(&progress);
            self.note_failure(&in_use, &progress, began);
            in_use.outcome.send_replace(progress.outcome);
            sleep_until(began + REFRESH_PAUSE).await;
            // A failed look-up is repeated right after that pause. After a success, the task waits for the rest of the
            // interval, unless `doubt` wakes it.
            if !progress.addresses.is_empty() {
                let due = began + REFRESH_INTERVAL - spread(REFRESH_INTERVAL / 8, rand::random());
                let _ = timeout_at(due, in_use.doubts.notified()).await;
            }
            if in_use.used.lock().elapsed() >= UNUSED_AFTER {
                return;
            }
        }
    }

    /// Records the failure of the look-up that started at `began`, or clears the record if that look-up has succeeded.
    fn note_failure(&self, in_use: &NameInUse, progress: &LookupState, began: Instant) {
        // The answer "no address" does not count if the query for the family of a known address got no answer.
        let is_denied = progress.is_denied && !self.known().iter().any(|known| progress.leaves_open(known));
        let mut unresolved = in_use.unresolved.lock();
        let before = unresolved.take();
        if let Some(Err(reason)) = progress.outcome.clone() {
            *unresolved = Some(Unresolved {
                since: before.as_ref().map_or(began, |before| before.since),
                denied_since: is_denied.then(|| before.and_then(|before| before.denied_since).unwrap_or(began)),
                reason,
            });
        }
    }

    /// Keeps the addresses of a look-up, if it found any. The preferred one stays first. Earlier addresses of a family
    /// (IPv4 or IPv6) stay too if the query for that family got no answer.
    pub(super) fn remember(&self, progress: &LookupState) {
        if progress.addresses.is_empty() {
            return;
        }
        let mut found = progress.addresses.clone();
        found.extend(self.known().into_iter().filter(|known| progress.leaves_open(known)));
        // Nameservers rotate their answers.
        found.sort_unstable();
        let mut ordered = Vec::new();
        ordered.extend(self.known().first().filter(|first| found.contains(first)));
        while let Some(next) = choose(&found, &ordered).filter(|_| ordered.len() < ADDRESSES_MAX) {
            ordered.push(next);
        }
        if let Some(first) = ordered.first() {
            self.resolver.store_last_good(&self.key, *first, &ordered);
        }
    }

    /// The known addresses, or else why the last look-up found none.
    pub(super) fn known_or(&self, outcome: Option<Result<(), String>>) -> Result<Vec<IpAddr>, String> {
        let known = self.known();
        if known.is_empty() {
            let reason = outcome.and_then(Result::err).unwrap_or_default();
            return Err(format!("cannot resolve {}: {reason}", self.name));
        }
        Ok(known)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use crate::cached_name::CachedName;
    use crate::resolver::{AddressSink, Lookup};

    /// Answers the Nth query with 10.0.0.N and a TTL of ten minutes, after a delay.
    #[derive(Debug, Default)]
    struct Nameserver {
        queries: Mutex<u8>,
        delay_ms: Mutex<u64>,
    }

    impl Lookup for Nameserver {
        fn resolve(&self, _: String, found: AddressSink) -> BoxFuture<'static, Result<(), String>> {
            *self.queries.lock() += 1;
            let address = IpAddr::from([10, 0, 0, *self.queries.lock()]);
            let delay = Duration::from_millis(*self.delay_ms.lock());
            Box::pin(async move {
                sleep(delay).await;
                found.limit_ttl(Duration::from_secs(600));
                found.add(&[address]);
                Ok(())
            })
        }
    }

    fn name_with(delay_ms: u64) -> (ServerName, Arc<Nameserver>) {
        let nameserver = Arc::new(Nameserver::default());
        *nameserver.delay_ms.lock() = delay_ms;
        let resolver = Resolver::new(nameserver.clone(), Duration::from_secs(10));
        (ServerName::new(&resolver, "db".to_owned()), nameserver)
    }

    /// The number of the answer that a client gets after a pause, and its wait in tenths of a second.
    async fn ask_after(pause_ms: u64, name: &ServerName) -> (u8, u128) {
        sleep(Duration::from_millis(pause_ms)).await;
        let asked = Instant::now();
        let [IpAddr::V4(address)] = name.addresses().await.unwrap()[..] else {
            panic!("each answer has one address")
        };
        (address.octets()[3], asked.elapsed().as_millis() / 100)
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_client_after_a_pause_waits_for_an_answer() {
        let (name, nameserver) = name_with(300);
        assert_eq!(ask_after(0, &name).await, (1, 3));
        assert_eq!(ask_after(1_600, &name).await, (1, 0));
        assert_eq!(ask_after(500, &name).await, (2, 0));
        assert_eq!(ask_after(4_000, &name).await, (4, 0));
        sleep(UNUSED_AFTER + REFRESH_INTERVAL).await;
        let queries = *nameserver.queries.lock();
        assert_eq!(ask_after(3_600_000, &name).await, (queries + 1, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_nameserver_costs_no_address_and_one_short_wait() {
        let (name, nameserver) = name_with(0);
        assert_eq!(ask_after(0, &name).await, (1, 0));
        *nameserver.delay_ms.lock() = 3_600_000;
        for _ in 0..100 {
            assert_eq!(ask_after(300, &name).await, (1, 0));
        }
        assert_eq!(ask_after(60_000, &name).await, (1, 5));
        assert_eq!(ask_after(0, &name).await, (1, 0));
        let unknown = ServerName::new(&name.resolver, "other".to_owned());
        assert!(
            unknown
                .addresses()
                .await
                .unwrap_err()
                .contains("no nameserver answered")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_doubts_of_all_users_cause_one_look_up_a_second() {
        let (name, nameserver) = name_with(0);
        for _ in 0..95 {
            let other = ServerName::new(&name.resolver, name.name.clone());
            ask_after(100, &other).await;
            other.doubt();
        }
        assert_eq!(*nameserver.queries.lock(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_template_and_a_forwarder_keep_their_own_answers() {
        let (name, _) = name_with(0);
        let of_template = CachedName::new(&name.resolver, name.name.clone());
        let first = of_template.addresses().await;
        assert_eq!(ask_after(1_000, &name).await.0, 2);
        assert_eq!(of_template.addresses().await, first);
        assert_eq!(ask_after(0, &name).await.0, 2);
    }
}
