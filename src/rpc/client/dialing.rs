//! Opens the channel to one controller.

use super::{Target, lost};
use hyper_util::rt::TokioIo;
use pilothouse_domain::ids::ControllerId;
use pilothouse_net::{ADDRESS_TIMEOUT, DialError};
use pilothouse_tls::Security;
use std::time::Duration;
use tokio::net::UnixStream;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// A controller that accepts a connection but does not respond within this time is treated as unreachable, and another
/// one is asked.
const ALIVE_WITHIN: Duration = Duration::from_secs(2);

/// Connects to `target`. Over TLS, `whom` is the controller whose certificate must answer, and `None` accepts any
/// controller. The error is the cause in words.
pub(super) async fn dial(security: &Security, whom: Option<ControllerId>, target: &Target) -> Result<Channel, String> {
    match target {
        Target::Endpoint(endpoint) => {
            let security = security.clone();
            let to = endpoint.clone();
            let connector = tower::service_fn(move |_| {
                let security = security.clone();
                let to = to.clone();
                async move {
                    let dialed = security
                        .dial_expecting(&to, ADDRESS_TIMEOUT, pilothouse_tls::expect_controller(whom))
                        .await?;
                    Ok::<_, DialError>(TokioIo::new(dialed.stream))
                }
            });
            // tonic uses plain text here, because the connector adds TLS if needed.
            let endpoint = tonic::transport::Endpoint::from_shared(endpoint.plain().to_string());
            let endpoint = endpoint.map_err(|e| root_cause(&e))?;
            endpoint
                .connect_with_connector(connector)
                .await
                .map_err(|e| root_cause(&e))
        }
        Target::Socket(path) => {
            let path = path.clone();
            let connector = tower::service_fn(move |_| {
                let path = path.clone();
                async move { UnixStream::connect(path).await.map(TokioIo::new) }
            });
            // The connector ignores this address.
            let endpoint = tonic::transport::Endpoint::from_static("http://localhost");
            endpoint
                .connect_with_connector(connector)
                .await
                .map_err(|e| root_cause(&e))
        }
    }
}

/// Checks that the controller responds at all, because a suspended process still accepts connections.
pub(super) async fn alive(channel: Channel) -> Result<Channel, String> {
    let mut client = HealthClient::new(channel.clone());
    match tokio::time::timeout(ALIVE_WITHIN, client.check(HealthCheckRequest::default())).await {
        Ok(Err(status)) if lost(&status) => Err(root_cause(&status)),
        Ok(_) => Ok(channel),
        Err(_) => Err(format!(
            "it accepts connections, but does not respond within {ALIVE_WITHIN:?}"
        )),
    }
}

/// Returns the innermost cause, because transport errors have no useful message themselves.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
