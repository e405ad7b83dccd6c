//! Connections to external servers, such as an Alertmanager. Unlike controllers, they are verified by host name,
//! against a configured CA bundle, because they have no identity from the cluster's CA.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig, Error, RootCertStore};
use tokio_rustls::{TlsConnector, TlsStream};

use crate::connections::security::Stream;
use crate::files::credentials::{CredentialsError, certificates_up_to};
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_net::{ADDRESS_TIMEOUT, Handshake, Resolver, Stage};
use pilothouse_ops::alerts::Dial;
use pilothouse_ops::config::AlertsConfig;

/// Largest file of public CAs. Mozilla's has 280 kB.
const BUNDLE_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub fn alert_dialer(config: &AlertsConfig) -> Dial {
    let to = config.to.clone();
    let ca = config.ca.clone();
    Arc::new(move || {
        let to = to.clone();
        let ca = ca.clone();
        Box::pin(async move { Ok(Box::new(dial(&to, ca).await?) as Box<dyn pilothouse_ops::http::ByteStream>) })
    })
}

/// Connects to `to`. Reads the CA bundle each time, because it may be replaced and alerts are rare.
pub async fn dial(to: &Endpoint, ca: Option<PathBuf>) -> io::Result<Stream> {
    let handshake = match (to.scheme(), ca) {
        (Scheme::Plain, _) => plain_handshake(),
        (Scheme::Tls, Some(ca)) => {
            let config = tokio::task::spawn_blocking(move || client_config(&ca)).await;
            let config = config.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))?;
            tls_handshake(config, server_name(to)?)
        }
        (Scheme::Tls, None) => return Err(io::Error::other("https:// needs a file with trusted issuers")),
    };
    Ok(pilothouse_net::connect(Resolver::system(), to, ADDRESS_TIMEOUT, handshake).await?)
}

fn server_name(to: &Endpoint) -> io::Result<ServerName<'static>> {
    let host = to.host().trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

fn plain_handshake() -> Handshake<Stream> {
    Arc::new(|stream| Box::pin(async move { Ok(Stream::Plain(stream)) }))
}

fn tls_handshake(config: Arc<ClientConfig>, name: ServerName<'static>) -> Handshake<Stream> {
    Arc::new(move |stream| {
        let connector = TlsConnector::from(Arc::clone(&config));
        let name = name.clone();
        Box::pin(async move {
            let stream = connector
                .connect(name, stream)
                .await
                .map_err(|why| (Stage::Tls, describe(&why)))?;
            Ok(Stream::Tls(Box::new(TlsStream::from(stream))))
        })
    })
}

/// Describes a failed handshake. It adds the likely cause if the server, or a load balancer before it, speaks only an
/// older TLS, because the server's alert does not name that.
pub(crate) fn describe(error: &io::Error) -> String {
    use AlertDescription::{HandshakeFailure, ProtocolVersion};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(HandshakeFailure | ProtocolVersion) | Error::PeerIncompatible(_)) => {
            format!("{error}: check that the server supports TLS 1.3")
        }
        Some(Error::InvalidCertificate(rustls::CertificateError::Other(other)))
            if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            "the server shows a CA certificate: create its own with -addext basicConstraints=CA:FALSE".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Reads a CA bundle as [`dial`] does.
pub fn check_ca(ca: &Path) -> Result<(), CredentialsError> {
    public_roots(ca).map(drop)
}

fn client_config(ca: &Path) -> io::Result<Arc<ClientConfig>> {
    let roots = public_roots(ca).map_err(|why| io::Error::other(why.to_string()))?;
    let provider = crate::provider::ring();
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Loads the public CAs of external servers. A system bundle has more than a hundred, so the limit of our own anchors
/// does not apply. Certificates that cannot serve as trust anchors are skipped, because such bundles contain old ones.
pub(crate) fn public_roots(path: &Path) -> Result<RootCertStore, CredentialsError> {
    let mut store = RootCertStore::empty();
    let (added, _) = store.add_parsable_certificates(certificates_up_to(path, BUNDLE_BYTES_MAX)?);
    if added == 0 {
        let reason = "has no certificate that can be a trust anchor".to_owned();
        return Err(CredentialsError::Content {
            path: path.to_path_buf(),
            reason,
        });
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_of_a_server_with_an_older_tls_names_the_cause() {
        let shown = |error: Error| describe(&io::Error::new(io::ErrorKind::InvalidData, error));
        assert!(shown(Error::AlertReceived(AlertDescription::ProtocolVersion)).contains("supports TLS 1.3"));
        assert!(!shown(Error::AlertReceived(AlertDescription::UnknownCA)).contains("TLS 1.3"));
    }
}
