//! Connections to the applications that a controller checks. They never see the controller's own certificate.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::client::Resumption;

use crate::connections::security::Stream;
use crate::connections::verify::{ServerTrust, ServerVerifier};
use crate::connections::webhook_tls::{plain, public_roots, server_name, verified};
use crate::files::credentials::{certificates, private_key};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_net::{Resolver, connect};

#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckTls {
    /// The issuers of the servers; `None` accepts any certificate.
    pub ca: Option<PathBuf>,
    /// A client certificate, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Connects over TLS; the default uses plain text.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct CheckConnector(Option<Arc<ClientConfig>>);

impl CheckTls {
    /// Reads the files, so it may block.
    ///
    /// # Errors
    /// The file that is unusable, and why.
    pub fn load(&self) -> io::Result<CheckConnector> {
        let provider = crate::connections::provider::ring();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.map_err(io::Error::other)?;
        let builder = match &self.ca {
            Some(ca) => builder.with_root_certificates(public_roots(ca).map_err(io::Error::other)?),
            None => {
                let trust = ServerTrust::AnyCertificate;
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(ServerVerifier { trust, algorithms }))
            }
        };
        let mut config = match &self.identity {
            Some((certificate, key)) => {
                let chain = certificates(certificate).map_err(io::Error::other)?;
                let config = builder.with_client_auth_cert(chain, private_key(key).map_err(io::Error::other)?);
                config.map_err(|why| io::Error::other(format!("{} and its key: {why}", certificate.display())))?
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(CheckConnector(Some(Arc::new(config))))
    }
}

impl CheckConnector {
    /// `within` is the timeout of each IP address.
    ///
    /// # Errors
    /// The stage that failed, and why.
    pub async fn connect(&self, to: &Endpoint, within: Duration) -> io::Result<Stream> {
        let handshake = match &self.0 {
            Some(config) => verified(config.clone(), server_name(to)?),
            None => plain(),
        };
        Ok(connect(Resolver::system(), to, within, handshake).await?)
    }
}
