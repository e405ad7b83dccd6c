//! TLS for the health checks that a controller runs against an application's servers. Those servers never see the
//! controller's own certificate.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::connections::security::Stream;
use crate::connections::webhook_tls::{self, public_roots};
use crate::files::credentials::{certificates, private_key};
use crate::provider::ring;

/// The TLS settings of one health check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckTls {
    /// A PEM file with the issuers of the servers. Without this file and `stored_ca`, any certificate is accepted.
    pub ca: Option<PathBuf>,
    /// The issuers of the servers as the cluster stores them, in DER. They take precedence over `ca`.
    pub stored_ca: Vec<Vec<u8>>,
    /// A client certificate, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Connects over TLS; the default uses plain text.
#[derive(Debug, Clone, Default)]
pub struct CheckConnector(Option<Arc<ClientConfig>>);

impl CheckTls {
    /// The certificates of a PEM file in DER, without any key that it has.
    ///
    /// # Errors
    /// Why the file is unusable.
    pub fn read_ca(file: &Path) -> io::Result<Vec<Vec<u8>>> {
        Ok(certificates(file)
            .map_err(io::Error::other)?
            .iter()
            .map(|der| der.to_vec())
            .collect())
    }

    /// Reads the files, so it may block.
    ///
    /// # Errors
    /// The file that is unusable, and why.
    pub fn load(&self) -> io::Result<CheckConnector> {
        // A check cannot choose its server, so it also speaks TLS 1.2.
        let builder = ClientConfig::builder_with_provider(ring()).with_safe_default_protocol_versions();
        let builder = builder.map_err(io::Error::other)?;
        let builder = if !self.stored_ca.is_empty() {
            let mut roots = rustls::RootCertStore::empty();
            roots.add_parsable_certificates(self.stored_ca.iter().map(|der| der.as_slice().into()));
            builder.with_root_certificates(roots)
        } else if let Some(ca) = &self.ca {
            builder.with_root_certificates(public_roots(ca).map_err(io::Error::other)?)
        } else {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Unverified))
        };
        let mut config = match &self.identity {
            Some((certificate, key)) => builder.with_client_cert_resolver(Arc::new(load_identity(certificate, key)?)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(CheckConnector(Some(Arc::new(config))))
    }
}

/// Loads a client certificate and its key. The certificate need not be readable here, because it may be of X.509
/// version 1, which only the server has to understand.
fn load_identity(certificate: &Path, key: &Path) -> io::Result<SingleCertAndKey> {
    let chain = certificates(certificate).map_err(io::Error::other)?;
    let private = private_key(key, &chain[0]).map_err(io::Error::other)?;
    let signer = ring().key_provider.load_private_key(private);
    let signer = signer.map_err(|why| io::Error::other(format!("{}: {why}", key.display())))?;
    let identity = CertifiedKey::new(chain, signer);
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(io::Error::other(format!(
            "{} is not the key of {}",
            key.display(),
            certificate.display()
        )));
    }
    Ok(identity.into())
}

impl CheckConnector {
    /// `host` is the name or the IP address that the certificate must have.
    ///
    /// # Errors
    /// Why the handshake failed.
    pub async fn handshake(&self, stream: TcpStream, host: &str) -> io::Result<Stream> {
        let Some(config) = self.0.clone() else {
            return Ok(Stream::Plain(stream));
        };
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        match TlsConnector::from(config).connect(name, stream).await {
            Ok(stream) => Ok(Stream::Tls(Box::new(TlsStream::from(stream)))),
            Err(error) => Err(io::Error::other(format!("TLS: {}", describe(&error)))),
        }
    }
}

fn describe(error: &io::Error) -> String {
    use AlertDescription::{HandshakeFailure, ProtocolVersion};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(HandshakeFailure | ProtocolVersion) | Error::PeerIncompatible(_)) => format!(
            "{error}: the server needs TLS 1.2 or 1.3, and may want a client certificate; a P-521 key needs TLS 1.3 and insecure"
        ),
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            format!("set server_name: {error}")
        }
        Some(Error::InvalidCertificate(CertificateError::Other(other)))
            if matches!(other.0.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion)) =>
        {
            "the server's certificate is of version 1: issue one with a subjectAltName, or use insecure".to_owned()
        }
        _ => webhook_tls::describe(error),
    }
}

/// The verifier of a check without issuers, which the setting `insecure` allows. It does not even parse the
/// certificate, because a signature by an unverified key proves nothing.
#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = ring().signature_verification_algorithms.supported_schemes();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        schemes
    }
}
