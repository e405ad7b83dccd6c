//! Measures how long writes are blocked: it registers routers continuously through every controller, and records the
//! times of the acknowledgements.
//!
//! Each registration is a write to the Raft log. One task writes the registrations to each controller. Other code of
//! the demo and of `bench` also uses the helpers `channel` and `register`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};
use tonic::Status;
use tonic::transport::Channel;

use super::credentials;
use super::layout::Layout;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::timing::millis;
use pilothouse_proto::router::RegisterRequest;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_tls::Security;

/// Number of writes that must be acknowledged both before and after a disturbance.
const ACKS_AROUND: usize = 20;
/// Interval of the registrations at each controller.
const PROBE_EVERY: Duration = Duration::from_millis(20);
/// Number of routers that register in turn at each controller, because of the rate limit per router.
const PROBE_ROUTERS: usize = 10;
/// Timeout of the calls on a `channel`. It is longer than an election, so that a write that waits for the new leader is
/// acknowledged as soon as there is one.
const PROBE_DEADLINE: Duration = Duration::from_secs(3);

/// A running measurement; dropping it stops it.
#[derive(Debug)]
pub(crate) struct Prober {
    /// The time of each acknowledgement, in milliseconds since `began`.
    acks_ms: Arc<Mutex<Vec<u64>>>,
    began: Instant,
    probes: Vec<JoinHandle<()>>,
}

impl Prober {
    /// Starts a probe for each of the controllers with these numbers.
    pub(crate) fn of(layout: &Layout, controllers: impl IntoIterator<Item = u16>) -> anyhow::Result<Self> {
        // All certificates are issued first, so that this takes no time from the measurement.
        let mut targets = Vec::new();
        for (probe, number) in (1..).zip(controllers) {
            let endpoint = layout.endpoint(layout.ports(number).router);
            let mut routers = Vec::new();
            for id in Self::ids(probe) {
                // A router can only register itself, so each router needs its own certificate.
                let security = credentials::of_router(layout, &id)?;
                routers.push((id, security));
            }
            targets.push((endpoint, routers));
        }
        Ok(Self::start(targets))
    }

    /// Starts a probe for each router port, with its own routers and their credentials.
    fn start(targets: Vec<(Endpoint, Vec<(String, Security)>)>) -> Self {
        let acks_ms = Arc::default();
        let began = Instant::now();
        let mut probes = Vec::new();
        for (endpoint, routers) in targets {
            let channels = routers
                .into_iter()
                .map(|(id, security)| (id, channel(endpoint.clone(), security)));
            probes.push(tokio::spawn(probe(channels.collect(), Arc::clone(&acks_ms), began)));
        }
        Self { acks_ms, began, probes }
    }

    pub(crate) const fn began(&self) -> Instant {
        self.began
    }

    /// The router ids of a probe. Probes are numbered from 1.
    pub(crate) fn ids(number: usize) -> impl Iterator<Item = String> {
        (1..=PROBE_ROUTERS).map(move |router| format!("demo-probe-{number}-{router}"))
    }

    /// Number of acknowledged registrations.
    pub(crate) fn count(&self) -> usize {
        self.acks_ms.lock().len()
    }

    /// Fails unless more than `ACKS_AROUND` writes were acknowledged after the first `count` writes. It does not wait,
    /// so callers poll it.
    pub(crate) fn went_on_after(&self, count: usize) -> anyhow::Result<()> {
        let since = self.count() - count;
        anyhow::ensure!(
            since > ACKS_AROUND,
            "{since} writes were acknowledged, but more than {ACKS_AROUND} are expected"
        );
        Ok(())
    }

    /// Returns the times of all acknowledgements, and the current time, in milliseconds since the start.
    pub(crate) fn so_far(&self) -> (Vec<u64>, u64) {
        let now = millis(self.began.elapsed());
        (self.acks_ms.lock().clone(), now)
    }

    /// Stops the probes and returns the same as [`Self::so_far`].
    pub(crate) fn stop(self) -> (Vec<u64>, u64) {
        self.so_far()
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.probes.iter().for_each(JoinHandle::abort);
    }
}

/// Creates a channel that connects when it is used, and reconnects after a failure.
pub(crate) fn channel(to: Endpoint, security: Security) -> Channel {
    // The URI for tonic is always http://, because the connector adds TLS.
    tonic::transport::Endpoint::from_shared(to.plain().to_string())
        .expect("an endpoint is a URI")
        .timeout(PROBE_DEADLINE)
        .connect_with_connector_lazy(tower::service_fn(move |_| {
            let to = to.clone();
            let security = security.clone();
            async move { security.dial(&to).await.map(|dialed| TokioIo::new(dialed.stream)) }
        }))
}

/// Registers the routers in turn. Each registration has a new sequence number, so that each one is a write.
async fn probe(routers: Vec<(String, Channel)>, acks_ms: Arc<Mutex<Vec<u64>>>, began: Instant) {
    let boot_id = rand::rng().random::<[u8; 16]>().to_vec();
    let mut ticks = interval(PROBE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for turn in 0.. {
        let (router_id, channel) = &routers[turn % routers.len()];
        let sequence = turn / routers.len() + 1;
        // Repeat the same registration until it is acknowledged. It is idempotent.
        while register(channel.clone(), router_id, &boot_id, sequence as u64)
            .await
            .is_err()
        {
            ticks.tick().await;
        }
        acks_ms.lock().push(millis(began.elapsed()));
        ticks.tick().await;
    }
}

pub(crate) async fn register(channel: Channel, router_id: &str, boot_id: &[u8], sequence: u64) -> Result<(), Status> {
    let request = RegisterRequest {
        router_id: router_id.to_owned(),
        software_version: env!("CARGO_PKG_VERSION").to_owned(),
        boot_id: boot_id.to_vec(),
        sequence,
        protocol_min: 1,
        protocol_max: 2,
        ..RegisterRequest::default()
    };
    RouterControlClient::new(channel).register(request).await.map(drop)
}
