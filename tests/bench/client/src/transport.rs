//! Connections in plain text, or over mutual TLS with a certificate for each router.

use std::error::Error;
use std::fs::read_to_string;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::call::name;
use crate::http2::Connection;

/// As in `clusters.py`.
const TRUST_DOMAIN: &str = "bench.test";

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(crate) type Link = Connection<Box<dyn Socket>>;

/// How one router connects.
#[derive(Clone)]
pub(crate) struct Transport(Option<TlsConnector>);

impl Transport {
    /// One for each record below `count`. `authority` is the folder of `pilothouse pki init`, or `plain`.
    pub(crate) fn for_routers(authority: &str, count: usize) -> Result<Vec<Self>, Box<dyn Error>> {
        if authority == "plain" {
            return Ok(vec![Self(None); count]);
        }
        let read = |file| read_to_string(format!("{authority}/{file}.pem"));
        let issuer_key = KeyPair::from_pem(&read("issuer-routers-key")?)?;
        let issuer = Issuer::from_ca_cert_pem(&read("issuer-routers")?, issuer_key)?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(read("ca-controllers")?.as_bytes())?)?;
        let builder = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let issue = |record| {
            let mut leaf = CertificateParams::default();
            let identity = format!("spiffe://{TRUST_DOMAIN}/router/{}", name(record));
            leaf.subject_alt_names = vec![SanType::URI(identity.try_into()?)];
            leaf.is_ca = IsCa::ExplicitNoCa;
            leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            // As the product does. The default of rcgen differs between its versions.
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            let chain = vec![leaf.signed_by(&key, &issuer)?.into()];
            let mut config = builder
                .clone()
                .with_client_auth_cert(chain, key.serialize_der().try_into()?)?;
            config.resumption = Resumption::disabled();
            config.alpn_protocols = vec![b"h2".to_vec()];
            Ok(Self(Some(Arc::new(config).into())))
        };
        (0..count as u64).map(issue).collect()
    }

    pub(crate) async fn open(&self, server: SocketAddr, path: &str) -> io::Result<Link> {
        let socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &self.0 {
            Some(tls) => Box::new(tls.connect(server.ip().into(), socket).await?),
            None => Box::new(socket),
        };
        Ok(Connection::over(socket, &server.to_string(), path))
    }
}
