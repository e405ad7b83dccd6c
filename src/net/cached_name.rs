//! The addresses of a name that is needed often, such as that of a service. They are looked up again when their TTL has
//! ended, and stay in use while that fails.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::connect::{LATE_AFTER, choose};
use super::resolver::{ADDRESSES_MAX, Progress, Resolver};

/// Shortest life of an answer, and that of a failure or of a line in the hosts file.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Longest life of an answer, so that a new line in the hosts file takes effect.
const TTL_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct CachedName {
    name: String,
    /// Its key among the last good addresses. A connection to a controller of that name has its own, which only change
    /// once a controller answers there. These sort first, so they are dropped first.
    key: String,
    resolver: Resolver,
    latest: Mutex<Option<LookUp>>,
}

#[derive(Debug, Clone)]
struct LookUp {
    progress: watch::Receiver<Progress>,
    began: Instant,
    /// When callers stop waiting for it, if they have earlier addresses.
    late: Instant,
}

impl CachedName {
    #[must_use]
    pub fn new(resolver: &Resolver, name: String) -> Self {
        Self {
            key: format!("!{name}"),
            name,
            resolver: resolver.clone(),
            latest: Mutex::default(),
        }
    }

    /// The addresses, in the order in which to try them.
    ///
    /// # Errors
    /// The reason, if the name has never resolved.
    pub async fn addresses(&self) -> Result<Vec<IpAddr>, String> {
        let LookUp { mut progress, late, .. } = self.look_up();
        let has_ended = |progress: &Progress| progress.outcome.is_some();
        let _ = timeout_at(late, progress.wait_for(has_ended)).await;
        if self.known().is_empty() {
            let _ = progress.wait_for(has_ended).await;
        }
        let progress = progress.borrow().clone();
        self.remember(&progress);
        match self.known() {
            known if known.is_empty() => {
                let reason = progress.outcome.and_then(Result::err).unwrap_or_default();
                Err(format!("cannot resolve {}: {reason}", self.name))
            }
            known => Ok(known),
        }
    }

    /// The addresses of the last successful look-up, however old it is.
    #[must_use]
    pub fn known(&self) -> Vec<IpAddr> {
        if super::host_files::is_localhost(&self.name) {
            return self.resolver.resolve(&self.name).borrow().addresses.clone();
        }
        match self.resolver.last_good(&self.key) {
            known if known.is_empty() => self.resolver.last_good(&self.name),
            known => known,
        }
    }

    /// Puts an address first, because it has accepted a connection.
    pub fn prefer(&self, address: IpAddr) {
        self.resolver.answered(&self.key, address, &self.known());
    }

    /// The latest look-up, or a new one if that has expired.
    fn look_up(&self) -> LookUp {
        let mut latest = self.latest.lock();
        let mut patience = LATE_AFTER;
        if let Some(before) = &*latest {
            let progress = before.progress.borrow().clone();
            let ttl = progress.ttl.unwrap_or_default().clamp(TTL_MIN, TTL_MAX);
            match progress.outcome {
                None => return before.clone(),
                Some(_) if before.began.elapsed() < ttl => return before.clone(),
                Some(Ok(())) => self.remember(&progress),
                // A silent nameserver must not delay every caller.
                Some(Err(_)) => patience = Duration::ZERO,
            }
        }
        let began = Instant::now();
        let next = LookUp {
            progress: self.resolver.resolve(&self.name),
            began,
            late: began + patience,
        };
        latest.insert(next).clone()
    }

    /// Keeps the result of a successful look-up. The preferred address stays first.
    fn remember(&self, progress: &Progress) {
        if progress.outcome != Some(Ok(())) {
            return;
        }
        // Nameservers rotate their answers.
        let mut found = progress.addresses.clone();
        found.sort_unstable();
        let mut ordered = Vec::new();
        ordered.extend(self.known().first().filter(|first| found.contains(first)));
        while let Some(next) = choose(&found, &ordered).filter(|_| ordered.len() < ADDRESSES_MAX) {
            ordered.push(next);
        }
        if let Some(first) = ordered.first() {
            self.resolver.answered(&self.key, *first, &ordered);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::BoxFuture;
    use tokio::time::advance;

    use super::*;
    use crate::resolver::{AddressSink, Lookup};

    /// Answers with 10.0.0.N for the Nth query and a TTL of 30 s. It is silent from the third on.
    #[derive(Debug, Default)]
    struct Nameserver(Mutex<u8>);

    impl Lookup for Nameserver {
        fn resolve(&self, _: String, found: AddressSink) -> BoxFuture<'static, Result<(), String>> {
            let mut queries = self.0.lock();
            *queries += 1;
            if *queries > 2 {
                return Box::pin(std::future::pending());
            }
            found.limit(Duration::from_secs(30));
            found.add(&[IpAddr::from([10, 0, 0, *queries])]);
            Box::pin(std::future::ready(Ok(())))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn follows_the_ttl_and_outlasts_a_silent_nameserver() {
        let resolver = Resolver::new(Arc::new(Nameserver::default()), Duration::from_secs(10));
        let name = CachedName::new(&resolver, "api.test".to_owned());
        for (pause_s, last, delay_ms) in [
            (0, 1, 0),
            (29, 1, 0),
            (2, 2, 0),
            (31, 2, 500),
            (1, 2, 0),
            (20, 2, 0),
            (2, 2, 0),
        ] {
            advance(Duration::from_secs(pause_s)).await;
            let asked = Instant::now();
            assert_eq!(name.addresses().await.unwrap(), [IpAddr::from([10, 0, 0, last])]);
            assert_eq!(asked.elapsed().as_millis() / 100, delay_ms / 100);
        }
        let unknown = CachedName::new(&resolver, "other.test".to_owned());
        assert!(
            unknown
                .addresses()
                .await
                .unwrap_err()
                .contains("no nameserver answered")
        );
    }
}
