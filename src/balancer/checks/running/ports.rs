//! Probes the ports that clients use, by opening a TCP connection. When routers report that they cannot connect to a
//! server, the probes show whether the fault is the server's or theirs. The results change no verdict, which is the
//! controllers' decision on a health check.
//!
//! A controller tries a server's port when it learns of the server, and again every few seconds until it connects.
//! After a success, it probes again only on request. A failure counts only if the controller has reached that port
//! before, so a firewall that always blocks the controller raises no alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::dial;
use pilothouse_domain::retry::spread;
use pilothouse_domain::services::Address;
use pilothouse_domain::timing::millis;
use pilothouse_ops::host::descriptors;
use pilothouse_proto::relay::PortProbe;

/// Shortest time between two probes of a port, however many controllers ask for them.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// Time after which a port that did not connect is probed again without a request. Up to as much is added.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Ports(Mutex<BTreeMap<Address, Arc<Probed>>>);

#[derive(Default)]
struct Probed {
    /// Whether the last probe connected, and when it began; `None` until one has connected.
    last: Mutex<Option<(bool, Instant)>>,
    /// Notified when a controller asks for a new probe.
    requested: Notify,
}

/// Dropping a task ends the probes of its port.
pub type ProbeTasks = BTreeMap<Address, AbortOnDropHandle<()>>;

impl Ports {
    /// Starts to probe those `servers` that have no task yet, and ends the probes of addresses that are not among them.
    /// `random` spreads the retries.
    pub fn set_servers(&self, servers: &BTreeSet<&Address>, tasks: &mut ProbeTasks, random: impl Fn() -> u32) {
        let mut ports = self.0.lock();
        ports.retain(|address, _| servers.contains(address));
        tasks.retain(|address, _| servers.contains(address));
        for &address in servers {
            if !tasks.contains_key(address) {
                let probed = ports.entry(address.clone()).or_default().clone();
                let probing = probed.run(address.clone(), RETRY_INTERVAL + spread(RETRY_INTERVAL, random()));
                tasks.insert(address.clone(), AbortOnDropHandle::new(tokio::spawn(probing)));
            }
        }
    }

    /// Requests a new probe of these addresses. An address that belongs to no service is ignored, so a peer cannot aim
    /// the probes elsewhere.
    pub fn probe_again(&self, addresses: &[String]) {
        let ports = self.0.lock();
        for probed in addresses.iter().filter_map(|text| ports.get(&text.parse().ok()?)) {
            probed.requested.notify_one();
        }
    }

    pub fn to_wire(&self) -> Vec<PortProbe> {
        let mut results = Vec::new();
        for (address, probed) in self.0.lock().iter() {
            results.extend(probed.last.lock().map(|(connects, began)| PortProbe {
                address: address.to_string(),
                connects,
                age_ms: millis(began.elapsed()),
            }));
        }
        results
    }
}

impl Probed {
    async fn run(self: Arc<Self>, address: Address, retry_interval: Duration) {
        loop {
            let began = Instant::now();
            let result = dial::probe(&address).await;
            let has_connected = self.last.lock().is_some();
            // A failure says nothing about the server if this controller has never reached the port, or has run out of
            // file descriptors.
            let is_inconclusive = result
                .as_ref()
                .is_err_and(|error| !has_connected || descriptors::is_exhausted(error));
            if !is_inconclusive {
                *self.last.lock() = Some((result.is_ok(), began));
            }
            sleep(PROBE_PAUSE).await;
            if result.is_ok() {
                self.requested.notified().await;
            } else {
                let _ = timeout(retry_interval, self.requested.notified()).await;
            }
        }
    }
}
