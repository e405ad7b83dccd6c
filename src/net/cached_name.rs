//! The addresses of a host name in a template, from which a router renders a file for a program such as nginx. The name
//! is looked up again only when its TTL has ended, because each change of the file reloads that program. While look-ups
//! fail, the earlier addresses stay in use.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::connect::LATE_AFTER;
use super::resolver::{LookupState, Resolver};
use super::server_name::ServerName;

/// Shortest life of an answer, and that of a failure or of a line in the hosts file.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Longest life of an answer, so that a new line in the hosts file takes effect.
const TTL_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct CachedName {
    name: String,
    /// Gives access to the last good addresses, which outlast a restart. Its periodic look-ups are not used here.
    server: ServerName,
    resolver: Resolver,
    latest: Mutex<Option<LookUp>>,
}

#[derive(Debug, Clone)]
struct LookUp {
    progress: watch::Receiver<LookupState>,
    began: Instant,
    /// When callers stop waiting for it, if they have earlier addresses.
    late: Instant,
    /// Its addresses, once it has succeeded. They are a copy, because a forwarder (a TCP proxy of the router) that uses
    /// the same name refreshes the addresses in `server` more often.
    found: Arc<OnceLock<Vec<IpAddr>>>,
}

impl CachedName {
    pub fn new(resolver: &Resolver, name: String) -> Self {
        Self {
            server: ServerName::new(resolver, name.clone()),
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
        let mut look_up = self.look_up();
        let has_ended = |progress: &LookupState| progress.outcome.is_some();
        // The wait ends at `late` if there are earlier addresses to return, and otherwise with the look-up.
        let _ = timeout_at(look_up.late, look_up.progress.wait_for(has_ended)).await;
        if self.server.known().is_empty() {
            let _ = look_up.progress.wait_for(has_ended).await;
        }
        let outcome = look_up.progress.borrow().outcome.clone();
        match outcome {
            Some(Ok(())) => Ok(self.found_by(&look_up)),
            _ => self.server.known_or(outcome),
        }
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
                Some(Ok(())) => {
                    // This remembers the addresses, in case no caller has waited for them.
                    self.found_by(before);
                }
                // A silent nameserver must not delay every caller.
                Some(Err(_)) => patience = Duration::ZERO,
            }
        }
        let began = Instant::now();
        let next = LookUp {
            progress: self.resolver.resolve(&self.name),
            began,
            late: began + patience,
            found: Arc::default(),
        };
        latest.insert(next).clone()
    }

    /// The addresses of a successful look-up. The first call remembers them.
    fn found_by(&self, look_up: &LookUp) -> Vec<IpAddr> {
        let found = look_up.found.get_or_init(|| {
            self.server.remember(&look_up.progress.borrow());
            self.server.known()
        });
        found.clone()
    }
}

#[cfg(test)]
mod tests {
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
            found.limit_ttl(Duration::from_secs(30));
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
