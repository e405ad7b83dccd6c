//! What routers call: registration, sessions, watches and enrolment. This file has the state that those calls share,
//! and [`service`] answers them.
//!
//! Terms: enroll, register, session in `guide/concepts.md`; watch in `controller/list_publisher/mod.rs`.

pub(crate) mod bans;
pub(crate) mod duplicate_sessions;
pub mod enrolment;
pub(crate) mod forgotten;
mod readmission;
pub(crate) mod registrar;
pub mod service;
pub(crate) mod session;
pub(crate) mod traces;

use std::sync::Arc;
use std::time::Duration;

use self::duplicate_sessions::is_outdated;
use self::registrar::Registrar;
use self::traces::Traces;
use super::list_publisher::Subscription;
use super::metrics::Metrics;
use crate::cluster::context::ControllerContext;
use crate::events::feed::EventFeed;
use crate::transport::rate_limits::RateLimits;
use crate::transport::tasks::Tasks;
use pilothouse_domain::negotiation::ProtocolSupport;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::router::ListUpdate;
use pilothouse_rpc::convert::events::CAPABILITY;
use pilothouse_rpc::convert::session::PACED;
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::list_codec::Publication;
use pilothouse_rpc::session::{LiveSession, ServingInfo};

/// Timeouts and intervals of sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionTimeouts {
    /// Time limit for a session's first message.
    pub hello: Duration,
    /// Heartbeat interval of both sides.
    pub heartbeat: Duration,
    /// A stream is reset if the router accepts no message for this long.
    pub send: Duration,
    /// Time until a rejected list is offered again.
    pub offer_again: Duration,
    /// A superseded router gets its id back once its twin has been silent for this long. That is longer than the longest
    /// heartbeat interval.
    pub twin_gone: Duration,
}

impl Default for SessionTimeouts {
    fn default() -> Self {
        Self {
            hello: Duration::from_secs(5),
            heartbeat: Duration::from_secs(1),
            send: Duration::from_secs(10),
            offer_again: Duration::from_secs(30),
            twin_gone: Duration::from_secs(15),
        }
    }
}

/// The state that `Register`, `Session` and `Watch` share.
pub(super) struct Routers {
    pub(super) registrar: Registrar,
    /// Receives the events and conditions that routers report.
    pub(super) feed: Arc<EventFeed>,
    pub(super) rate_limits: Arc<RateLimits>,
    pub(super) metrics: Metrics,
    pub(super) tasks: Tasks,
    pub(super) traces: Traces,
    pub(super) context: ControllerContext,
    pub(super) timeouts: SessionTimeouts,
}

impl Routers {
    /// The message that offers a list, with the kinds of its services.
    fn update(&self, list: &Publication, protocol: ProtocolVersion, nonce: u64) -> ListUpdate {
        let mut update = list.encoding(protocol).update(nonce);
        if protocol.has_versioned_lists() && !list.held().list.services().is_empty() {
            update.with_primary = self
                .context
                .applications
                .checker
                .primary_services(self.context.serving.node());
        }
        update
    }

    /// The identity of this controller and the protocols of the cluster. Fails while this controller does not serve
    /// routers.
    pub(super) fn info(&self) -> Result<ServingInfo, NotServing> {
        let (cluster, me) = self.context.serving.check()?;
        let protocols = self.context.serving.node().read(ClusterState::protocols);
        let capabilities = [CAPABILITY, PACED, verdicts::CAPABILITY].map(str::to_owned).into();
        Ok(ServingInfo {
            cluster,
            me,
            support: ProtocolSupport {
                protocols,
                capabilities,
                needs: Default::default(),
            },
        })
    }

    /// Adds a session until the subscription is dropped, and ends an older session of the same router. If the router
    /// has registered from a later start of its process that still runs, the new session is the one that is told to end.
    pub(super) async fn subscribe(&self, session: Arc<LiveSession>) -> Result<Subscription, NotServing> {
        let node = self.context.serving.node();
        self.context.serving.check()?;
        bans::check(node, &session.router)?;
        self.rate_limits
            .session(&session.router)
            .map_err(|why| NotServing::TooOften {
                retry_after_ms: why.retry_after_ms,
            })?;
        if node.read(|state| is_outdated(state, &session)) {
            if !readmission::may_return(&self.context, &session, self.timeouts.twin_gone).await {
                return self.context.publisher.subscribe_outdated(session);
            }
            tracing::info!(router = %session.router, "a superseded router gets its id back, because its twin has gone");
            session.hear(|facts| facts.is_readmitted = true);
            self.context.publisher.forget_twins(&session.router);
        }
        let subscription = self.context.publisher.subscribe(session.clone())?;
        // A ban that was applied in the meantime may have missed this session.
        bans::check(node, &session.router)?;
        Ok(subscription)
    }
}
