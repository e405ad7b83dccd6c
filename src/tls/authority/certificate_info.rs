//! Reads the fields of a certificate. It does not decide whether to trust one, but [`leaf_issued_by`] verifies one
//! signature.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::parse_x509_certificate;

use super::certificate_text;
use pilothouse_domain::principal::Principal;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The identity in its URI; `None` unless it has exactly one URI and that is an identity.
    pub principal: Option<Principal>,
    pub is_ca: bool,
    /// Common name of its issuer.
    pub issuer: String,
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    /// SHA-256 over its DER, in hexadecimal.
    pub sha256: String,
    pub dns: Vec<String>,
    pub ips: Vec<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("the certificates are not readable as PEM: the file was cut or changed, copy it again")]
    NotPem,
    #[error("certificate {number} of the file cannot be read: it was cut or changed, copy the file again")]
    Unreadable {
        /// Its position, counted from 1.
        number: usize,
    },
    #[error("there is no certificate in it: give a file with BEGIN CERTIFICATE")]
    None,
    #[error(
        "the certificate is signed by none of the issuers that are trusted for its role: issue a new one with `pilothouse pki issue`"
    )]
    UntrustedIssuer,
}

/// All certificates of a PEM text, in order. Other sections are skipped.
pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    crate::pem::certificates(pem).map_err(|_| CertificateError::NotPem)
}

/// Parses a certificate; `None` if it is invalid or has trailing bytes.
pub(crate) fn parsed(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = parse_x509_certificate(der).ok()?;
    rest.is_empty().then_some(certificate)
}

/// The URIs of a certificate; `None` if its names are not readable.
pub(super) fn uris(certificate: &X509Certificate<'_>) -> Option<Vec<String>> {
    let names = certificate.subject_alternative_name().ok()?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let uris = names.filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    Some(uris.collect())
}

/// Reads all certificates of a PEM text, in order. The text may have none.
pub fn describe(pem: &str) -> Result<Vec<CertificateInfo>, CertificateError> {
    let mut described = Vec::new();
    for (number, der) in (1..).zip(certificates(pem)?) {
        described.push(describe_der(&der).ok_or(CertificateError::Unreadable { number })?);
    }
    Ok(described)
}

fn describe_der(der: &[u8]) -> Option<CertificateInfo> {
    let certificate = parsed(der)?;
    let mut dns = Vec::new();
    let mut ips = Vec::new();
    let names = certificate.subject_alternative_name().ok()?;
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) => dns.push((*name).to_owned()),
            GeneralName::IPAddress(octets) => ips.push(address(octets)?),
            _ => {}
        }
    }
    let uris = uris(&certificate)?;
    let principal = if let [uri] = uris.as_slice() {
        uri.parse().ok()
    } else {
        None
    };
    let issuer = certificate
        .issuer()
        .iter_common_name()
        .next()
        .and_then(|name| name.as_str().ok());
    Some(CertificateInfo {
        principal,
        is_ca: certificate.is_ca(),
        issuer: issuer.unwrap_or_default().to_owned(),
        not_before: certificate.validity().not_before.to_datetime(),
        not_after: certificate.validity().not_after.to_datetime(),
        sha256: Sha256::digest(der).iter().map(|byte| format!("{byte:02x}")).collect(),
        dns,
        ips,
    })
}

fn address(octets: &[u8]) -> Option<IpAddr> {
    let v4 = || <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
    v4().or_else(|| <[u8; 16]>::try_from(octets).ok().map(IpAddr::from))
}

/// Reads the first certificate of a chain and checks that one of the anchors signed it. Accepts an expired certificate,
/// so that it can be renewed.
pub fn leaf_issued_by(chain_pem: &str, anchors_pem: &str) -> Result<CertificateInfo, CertificateError> {
    let chain = certificates(chain_pem)?;
    let leaf = chain.first().ok_or(CertificateError::None)?;
    let described = describe_der(leaf).ok_or(CertificateError::Unreadable { number: 1 })?;
    let leaf = parsed(leaf).ok_or(CertificateError::Unreadable { number: 1 })?;
    let anchors = certificates(anchors_pem)?;
    let signed =
        |anchor: X509Certificate<'_>| anchor.is_ca() && leaf.verify_signature(Some(anchor.public_key())).is_ok();
    if anchors.iter().filter_map(|anchor| parsed(anchor)).any(signed) {
        Ok(described)
    } else {
        Err(CertificateError::UntrustedIssuer)
    }
}

/// Each certificate of a PEM text as a text of its own.
pub fn split_bundle(pem: &str) -> Result<Vec<String>, CertificateError> {
    Ok(certificates(pem)?
        .iter()
        .map(|certificate| certificate_text(certificate))
        .collect())
}

/// Joins PEM bundles into one. Keeps the order and drops duplicates.
pub fn merge_bundles(pems: &[&str]) -> Result<String, CertificateError> {
    let mut bundle: Vec<CertificateDer<'static>> = Vec::new();
    for pem in pems {
        for certificate in certificates(pem)? {
            if !bundle.contains(&certificate) {
                bundle.push(certificate);
            }
        }
    }
    Ok(bundle.iter().map(|certificate| certificate_text(certificate)).collect())
}
