//! Connections in plain text, or over mutual TLS with a certificate for each router.

use std::error::Error;
use std::fs::read_to_string;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::ring::sign::any_ecdsa_type;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::call::name;
use crate::http2::Connection;

/// As in `clusters.py`.
const TRUST_DOMAIN: &str = "bench.test";
/// Each router has its own address from here on, because controllers queue and limit connections by address.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 0);
const SOURCES: u64 = 1 << 23;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(crate) type Link = Connection<Box<dyn Socket>>;

/// Provides the identities of clients; none in plain text.
pub(crate) struct Authority(Option<Keys>);

struct Keys {
    admin: ClientConfig,
    issuer: Issuer<'static, KeyPair>,
    /// All routers share it, which saves the client time and makes no difference to a server.
    key: KeyPair,
    signer: Arc<dyn SigningKey>,
}

/// How one client connects.
#[derive(Clone)]
pub(crate) struct Transport {
    tls: Option<TlsConnector>,
    source: Option<Ipv4Addr>,
}

impl FromStr for Authority {
    type Err = Box<dyn Error>;

    fn from_str(folder: &str) -> Result<Self, Self::Err> {
        if folder == "plain" {
            return Ok(Self(None));
        }
        let read = |file| read_to_string(format!("{folder}/{file}.pem"));
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(read("ca-controllers")?.as_bytes())?)?;
        let chain = CertificateDer::pem_slice_iter(read("admin/certificate")?.as_bytes()).collect::<Result<_, _>>()?;
        let mut admin = ClientConfig::builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(read("admin/key")?.as_bytes())?)?;
        admin.resumption = Resumption::disabled();
        admin.alpn_protocols = vec![b"h2".to_vec()];
        let issuer_key = KeyPair::from_pem(&read("issuer-routers-key")?)?;
        // As the product does. The default of rcgen differs between its versions.
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Self(Some(Keys {
            admin,
            issuer: Issuer::from_ca_cert_pem(&read("issuer-routers")?, issuer_key)?,
            signer: any_ecdsa_type(&key.serialize_der().try_into()?)?,
            key,
        })))
    }
}

impl Authority {
    pub(crate) fn admin(&self) -> Transport {
        let tls = self.0.as_ref().map(|keys| Arc::new(keys.admin.clone()).into());
        Transport { tls, source: None }
    }

    pub(crate) fn router(&self, record: u64) -> io::Result<Transport> {
        let tls = self.0.as_ref().map(|keys| keys.issue(record));
        Ok(Transport {
            tls: tls.transpose().map_err(io::Error::other)?,
            source: Some((FIRST_SOURCE.to_bits() + (record % SOURCES) as u32).into()),
        })
    }

    pub(crate) fn routers(&self, records: Range<u64>) -> io::Result<Vec<Transport>> {
        records.map(|record| self.router(record)).collect()
    }
}

impl Keys {
    fn issue(&self, record: u64) -> Result<TlsConnector, rcgen::Error> {
        let mut leaf = CertificateParams::default();
        let identity = format!("spiffe://{TRUST_DOMAIN}/router/{}", name(record));
        leaf.subject_alt_names = vec![SanType::URI(identity.try_into()?)];
        // The default is derived from the key.
        leaf.serial_number = Some((record + 1).into());
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let chain = vec![leaf.signed_by(&self.key, &self.issuer)?.into()];
        let certified = CertifiedKey::new(chain, self.signer.clone());
        let mut config = self.admin.clone();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(Arc::new(config).into())
    }
}

impl Transport {
    pub(crate) async fn open(&self, server: SocketAddr, path: &str) -> io::Result<Link> {
        let socket = TcpSocket::new_v4()?;
        if let Some(source) = self.source {
            socket.bind((source, 0).into())?;
        }
        let socket = socket.connect(server).await?;
        socket.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => Box::new(tls.connect(server.ip().into(), socket).await?),
            None => Box::new(socket),
        };
        Ok(Connection::over(socket, &server.to_string(), path))
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}
