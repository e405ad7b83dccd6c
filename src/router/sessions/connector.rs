//! Connects to controllers. Simulations replace [`TcpConnector`] by a [`Connector`] of their own.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

use crate::reporting::telemetry::chain;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::Principal;
use pilothouse_net::DialError;
use pilothouse_tls::Security;

/// Interval of HTTP/2 pings on an idle connection. They detect a lost connection even if heartbeats do not. It exceeds
/// the longest heartbeat interval, so that a healthy session needs none.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(12);
/// Close the connection if a ping is unanswered for this long. A controller that stands still for less keeps a large
/// fleet, which would otherwise return with a handshake for each router.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(18);

/// Opens the connections of a router to controllers.
pub trait Connector: Send + Sync + 'static {
    /// Connects to an endpoint. `within` limits the attempt for each of its addresses, not the name resolution.
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>>;
}

/// A connection to a controller.
#[derive(Debug, Clone)]
pub struct Connected {
    /// Channel for gRPC clients.
    pub channel: Channel,
    /// Identity in the controller's verified certificate; `None` over plain text.
    pub principal: Option<Principal>,
}

/// Why a connection attempt failed.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct ConnectError {
    /// The error and its causes, as text.
    pub reason: String,
}

/// Connects over TCP, with or without TLS.
#[derive(Debug, Clone, Default)]
pub struct TcpConnector(pub Security);

impl Connector for TcpConnector {
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let security = self.0.clone();
        Box::pin(async move {
            let failed = |error: tonic::transport::Error| ConnectError { reason: chain(&error) };
            let answered = Arc::new(OnceLock::new());
            // tonic gets a plain URL; the connector below adds TLS.
            let plain = tonic::transport::Endpoint::from_shared(endpoint.plain().to_string()).map_err(failed)?;
            let plain = plain
                .http2_keep_alive_interval(KEEPALIVE_EVERY)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true);
            let channel = plain.connect_with_connector(tower::service_fn({
                let answered = Arc::clone(&answered);
                move |_| dial(security.clone(), endpoint.clone(), within, Arc::clone(&answered))
            }));
            let channel = channel.await.map_err(failed)?;
            Ok(Connected {
                channel,
                principal: answered.get().cloned().flatten(),
            })
        })
    }
}

/// Connects a channel's stream. When tonic reconnects a lost channel, the same controller has to respond again. So the
/// first call stores the identity of the controller's certificate in `answered`, which is `None` over plain text, and
/// later calls compare with it.
async fn dial(
    security: Security,
    to: Endpoint,
    within: Duration,
    answered: Arc<OnceLock<Option<Principal>>>,
) -> Result<TokioIo<pilothouse_tls::Stream>, DialError> {
    let before = answered.get().cloned();
    let expected = Arc::new(move |answers: Option<&Principal>| match &before {
        Some(before) if before.as_ref() != answers => Err("a different controller responds at this address".to_owned()),
        _ => Ok(()),
    });
    let dialed = security.dial_expecting(&to, within, expected).await?;
    answered.get_or_init(|| dialed.principal.clone());
    Ok(TokioIo::new(dialed.stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(2);

    #[tokio::test]
    async fn reconnecting_channel_rejects_another_controller() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to: Endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let answered = Arc::new(OnceLock::new());
        for _ in 0..2 {
            assert!(
                dial(Security::default(), to.clone(), WITHIN, Arc::clone(&answered))
                    .await
                    .is_ok()
            );
        }
        let before = "spiffe://x/controller/1".parse().unwrap();
        let refused = dial(Security::default(), to, WITHIN, Arc::new(OnceLock::from(Some(before)))).await;
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("a different controller responds at this address")
        );
    }
}
