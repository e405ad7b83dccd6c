//! An issuer: the self-signed certificate of one role in one trust domain, and its key.
//!
//! The identity is written into each leaf. When an issuer of controllers is replaced, it signs a *cross-certificate*
//! for the key of the new issuer, so that hosts which still trust the old issuer accept what the new issuer signs.
//!
//! An issuer refuses to sign for another role or trust domain, to add host names for anyone but a controller, and to
//! sign at all once it has expired.

use std::fmt;
use std::net::IpAddr;

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SigningKey as _,
};
use rustls::pki_types::CertificateDer;
use strum::VariantArray as _;
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;

use super::certificate_info::{certificates, parsed, uris};
use super::request::generate_key;
use super::{PrivateKey, Request, ValidityPeriod, certificate_text, plural};
use crate::pem::INTERMEDIATES_MAX;
use pilothouse_domain::principal::{Principal, Role, RoleKind, TrustDomain};

/// Longest common name in X.509 (RFC 5280, ub-common-name), in characters.
const COMMON_NAME_MAX: usize = 64;
/// Longest host name in DNS, in bytes.
const HOST_NAME_BYTES_MAX: usize = 253;
const HOST_LABEL_BYTES_MAX: usize = 63;

/// Certificate and key that sign the leaves of one role.
pub struct Issuer {
    signing: rcgen::Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    domain: TrustDomain,
    kind: RoleKind,
    valid: ValidityPeriod,
    /// The cross-certificates: this issuer as its predecessor signed it, then the predecessor as its own predecessor
    /// signed it, and so on.
    crosses: Vec<CertificateDer<'static>>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IssuerError {
    #[error("an issuer's file holds exactly one certificate, this one holds {found}: give issuer-….pem, not a bundle")]
    NotOne { found: usize },
    #[error("the issuer's certificate cannot be read: it was cut or changed, restore it from a copy")]
    Unreadable,
    #[error("this is not the certificate of an issuer ({why}): create issuers with `pilothouse pki init`")]
    NotAnIssuer {
        /// What is wrong, as a clause.
        why: &'static str,
    },
    #[error("the issuer's key cannot be read: give an unencrypted PKCS#8 key, BEGIN PRIVATE KEY")]
    Key,
    #[error("the issuer's key does not match its certificate: give the two files that were created together")]
    Mismatch,
    #[error("the issuer cannot be created ({why}): check that this system provides randomness, and try again")]
    Creation { why: String },
}

/// Routers whose TLS library insists on a host name expect this one, whichever address they dial (`proto/README.md`).
const NAME_OF_EVERY_CONTROLLER: &str = "localhost";

/// The content of a certificate to be signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafSpec {
    pub principal: Principal,
    /// DNS names, for controllers only. Clients of the HTTP port verify them. [`Issuer::sign`] adds `localhost`.
    pub dns: Vec<String>,
    /// IP addresses, for controllers only.
    pub ips: Vec<IpAddr>,
    /// The period of validity. [`Issuer::sign`] cuts it at the end of the issuer.
    pub valid: ValidityPeriod,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    #[error("the issuer of {} does not sign for {principal}: use the issuer of {}", plural(*.issuer), plural(.principal.role.kind()))]
    Role {
        issuer: RoleKind,
        principal: Box<Principal>,
    },
    #[error("the issuer of trust domain {issuer} does not sign for {principal}: use the issuer of that domain")]
    Domain {
        issuer: TrustDomain,
        principal: Box<Principal>,
    },
    #[error("{principal} cannot have host names or addresses, only controllers can: leave them out")]
    Names { principal: Box<Principal> },
    #[error("{name:?} is not a host name: use letters, digits and hyphens with dots between, without wildcards")]
    HostName { name: String },
    #[error("the issuer of {} expired at {until}: replace it with `pilothouse pki renew --issuer {}`", plural(*.issuer), plural(*.issuer))]
    Ended { issuer: RoleKind, until: OffsetDateTime },
    #[error("the certificate cannot be created ({why}): create a new request")]
    Creation { why: String },
}

impl Issuer {
    /// Creates a new key and its self-signed certificate.
    pub fn create(domain: &TrustDomain, kind: RoleKind, valid: ValidityPeriod) -> Result<Self, IssuerError> {
        let (certificate, key) = create_self_signed(domain, kind, valid).map_err(creation_failed)?;
        Self::open(&certificate, &key)
    }

    /// Opens an existing issuer, if the key matches the certificate.
    pub fn open(certificate_pem: &str, key: &PrivateKey) -> Result<Self, IssuerError> {
        let certificate = single_certificate(certificate_pem)?;
        let x509 = parsed(&certificate).ok_or(IssuerError::Unreadable)?;
        let (domain, kind) = scope(&x509).map_err(|why| IssuerError::NotAnIssuer { why })?;
        let valid = ValidityPeriod {
            from: x509.validity().not_before.to_datetime(),
            until: x509.validity().not_after.to_datetime(),
        };
        let key = key.clone().matching(&certificate);
        // The library's error may quote a part of the key, so it is dropped.
        let key = KeyPair::from_pem(&crate::pem::tidy(key.pem())).map_err(|_| IssuerError::Key)?;
        if key.subject_public_key_info() != x509.public_key().raw {
            return Err(IssuerError::Mismatch);
        }
        let signing = rcgen::Issuer::from_ca_cert_der(&certificate, key).map_err(|_| IssuerError::Unreadable)?;
        Ok(Self {
            signing,
            certificate,
            domain,
            kind,
            valid,
            crosses: Vec::new(),
        })
    }

    /// Adds the certificates that [`Issuer::cross_sign`] has returned for this issuer. `pem` may begin with those of a
    /// successor, so the certificates before the first one with this issuer's key are skipped.
    pub fn with_cross_certificates(self, pem: &str) -> Result<Self, IssuerError> {
        let own_key = self.signing.key().subject_public_key_info();
        let crosses = certificates(pem)
            .map_err(|_| IssuerError::Unreadable)?
            .into_iter()
            .skip_while(|cross| parsed(cross).is_none_or(|x509| x509.public_key().raw != own_key))
            .take(INTERMEDIATES_MAX)
            .collect();
        Ok(Self { crosses, ..self })
    }

    /// Signs a successor, so that hosts which trust this issuer or a predecessor verify what the successor signs.
    /// Returns that cross-certificate, followed by the cross-certificates of this issuer, as PEM.
    pub fn cross_sign(&self, successor: &Self) -> Result<String, IssuerError> {
        let mut params = issuer_params(&successor.domain, successor.kind, successor.valid).map_err(creation_failed)?;
        params.use_authority_key_identifier_extension = true;
        let cross = params
            .signed_by(successor.signing.key(), &self.signing)
            .map_err(creation_failed)?;
        let chain = std::iter::once(cross.der()).chain(&self.crosses);
        Ok(chain.map(|der| certificate_text(der)).collect())
    }

    /// The number of predecessors that this issuer's cross-certificates lead to; at most [`INTERMEDIATES_MAX`].
    pub fn predecessors_reached(&self) -> usize {
        self.crosses.len()
    }

    /// The certificates that follow a leaf in its chain, as PEM.
    pub(crate) fn chain_pem(&self) -> String {
        match self.crosses.as_slice() {
            [] => self.certificate_pem(),
            crosses => crosses.iter().map(|one| certificate_text(one)).collect(),
        }
    }

    /// Signs any bytes with the issuer's key. `Statement::sign` uses this for a statement of trust anchors.
    pub(crate) fn sign_message(&self, message: &[u8]) -> Result<Vec<u8>, IssuerError> {
        self.signing.key().sign(message).map_err(creation_failed)
    }

    /// The certificate, which verifiers install as a trust anchor.
    pub fn certificate_pem(&self) -> String {
        certificate_text(&self.certificate)
    }

    pub fn key_pem(&self) -> PrivateKey {
        PrivateKey::from_pem(self.signing.key().serialize_pem())
    }

    pub fn kind(&self) -> RoleKind {
        self.kind
    }

    pub fn trust_domain(&self) -> &TrustDomain {
        &self.domain
    }

    pub fn not_after(&self) -> OffsetDateTime {
        self.valid.until
    }

    /// Signs a certificate for the key of a request. Returns a PEM chain: the leaf, then the issuer or its
    /// cross-certificates.
    pub fn sign(&self, request: &Request, leaf: &LeafSpec) -> Result<String, SignError> {
        self.check(leaf)?;
        let certificate = self
            .create_leaf(request, leaf)
            .map_err(|error| SignError::Creation { why: error.to_string() })?;
        Ok(certificate + &self.chain_pem())
    }

    /// Creates the certificate alone, as PEM.
    fn create_leaf(&self, request: &Request, leaf: &LeafSpec) -> Result<String, rcgen::Error> {
        let id = match &leaf.principal.role {
            Role::Controller(id) => id.to_string(),
            Role::Router(id) => id.to_string(),
            Role::Admin(id) | Role::Viewer(id) => id.to_string(),
        };
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(id, &self.kind.to_string());
        params.subject_alt_names = self.alternative_names(leaf)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages(self.kind);
        // After a rollover two issuers have the same name. This extension tells verifiers which of them signed.
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial());
        params.not_before = leaf.valid.from;
        params.not_after = leaf.valid.until.min(self.valid.until);
        Ok(certificate_text(params.signed_by(&request.key, &self.signing)?.der()))
    }

    fn alternative_names(&self, leaf: &LeafSpec) -> Result<Vec<SanType>, rcgen::Error> {
        let mut names = vec![SanType::URI(Ia5String::try_from(leaf.principal.to_string())?)];
        for name in &leaf.dns {
            names.push(SanType::DnsName(Ia5String::try_from(name.as_str())?));
        }
        if self.kind == RoleKind::Controller && !leaf.dns.iter().any(|name| name == NAME_OF_EVERY_CONTROLLER) {
            names.push(SanType::DnsName(Ia5String::try_from(NAME_OF_EVERY_CONTROLLER)?));
        }
        names.extend(leaf.ips.iter().copied().map(SanType::IpAddress));
        Ok(names)
    }

    fn check(&self, leaf: &LeafSpec) -> Result<(), SignError> {
        let principal = || Box::new(leaf.principal.clone());
        if leaf.principal.role.kind() != self.kind {
            return Err(SignError::Role {
                issuer: self.kind,
                principal: principal(),
            });
        }
        if leaf.principal.domain != self.domain {
            return Err(SignError::Domain {
                issuer: self.domain.clone(),
                principal: principal(),
            });
        }
        if self.kind != RoleKind::Controller && !(leaf.dns.is_empty() && leaf.ips.is_empty()) {
            return Err(SignError::Names { principal: principal() });
        }
        if let Some(name) = leaf.dns.iter().find(|name| !is_host_name(name)) {
            return Err(SignError::HostName { name: name.clone() });
        }
        // `from` is back-dated, so the present is CLOCK_SKEW later.
        if leaf.valid.from + super::CLOCK_SKEW >= self.valid.until {
            return Err(SignError::Ended {
                issuer: self.kind,
                until: self.valid.until,
            });
        }
        Ok(())
    }
}

/// Omits the key.
impl fmt::Debug for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issuer")
            .field("domain", &self.domain)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// The trust domain and role of an issuer, read from its certificate alone, because its key may be lost.
pub fn issuer_scope(certificate_pem: &str) -> Result<(TrustDomain, RoleKind), IssuerError> {
    let certificate = single_certificate(certificate_pem)?;
    let read = parsed(&certificate).ok_or(IssuerError::Unreadable)?;
    scope(&read).map_err(|why| IssuerError::NotAnIssuer { why })
}

/// Creates a key and the certificate of an issuer for it, as PEM.
fn create_self_signed(
    domain: &TrustDomain,
    kind: RoleKind,
    valid: ValidityPeriod,
) -> Result<(String, PrivateKey), rcgen::Error> {
    let key = generate_key()?;
    let params = issuer_params(domain, kind, valid)?;
    let certificate = certificate_text(params.self_signed(&key)?.der());
    Ok((certificate, PrivateKey::from_pem(key.serialize_pem())))
}

fn creation_failed(error: rcgen::Error) -> IssuerError {
    IssuerError::Creation { why: error.to_string() }
}

fn single_certificate(certificate_pem: &str) -> Result<CertificateDer<'static>, IssuerError> {
    let mut found = certificates(certificate_pem).map_err(|_| IssuerError::Unreadable)?;
    match (found.len(), found.pop()) {
        (1, Some(certificate)) => Ok(certificate),
        (found, _) => Err(IssuerError::NotOne { found }),
    }
}

fn issuer_params(
    domain: &TrustDomain,
    kind: RoleKind,
    valid: ValidityPeriod,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    let name = format!("Pilothouse {} of {domain}", plural(kind));
    params.distinguished_name = subject(name.chars().take(COMMON_NAME_MAX).collect(), plural(kind));
    params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(format!("spiffe://{domain}"))?)];
    // Only the issuer of controllers signs its successors.
    let path_length_max = if kind == RoleKind::Controller {
        INTERMEDIATES_MAX
    } else {
        0
    };
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length_max as u8));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial());
    params.not_before = valid.from;
    params.not_after = valid.until;
    Ok(params)
}

/// Controllers are servers and clients, routers and admins only clients.
fn usages(kind: RoleKind) -> Vec<ExtendedKeyUsagePurpose> {
    match kind {
        RoleKind::Controller => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        RoleKind::Router | RoleKind::Admin => vec![ExtendedKeyUsagePurpose::ClientAuth],
    }
}

fn subject(name: String, unit: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationalUnitName, unit);
    subject.push(DnType::CommonName, name);
    subject
}

fn serial() -> SerialNumber {
    SerialNumber::from_slice(&rand::random::<[u8; 16]>())
}

/// The trust domain and role in an issuer's certificate, or why the certificate is not that of an issuer.
fn scope(certificate: &X509Certificate<'_>) -> Result<(TrustDomain, RoleKind), &'static str> {
    if !certificate.is_ca() {
        return Err("it cannot sign others");
    }
    let usage = certificate.key_usage().ok().flatten();
    if !usage.is_some_and(|usage| usage.value.key_cert_sign()) {
        return Err("its key cannot sign certificates");
    }
    certificate
        .verify_signature(None)
        .map_err(|_| "it is not signed with its own key")?;
    let units: Vec<_> = certificate.subject().iter_organizational_unit().collect();
    let [unit] = units.as_slice() else {
        return Err("it does not name one role");
    };
    let kind = RoleKind::VARIANTS
        .iter()
        .copied()
        .find(|kind| unit.as_str().is_ok_and(|unit| unit == plural(*kind)));
    let uris = uris(certificate).unwrap_or_default();
    let [uri] = uris.as_slice() else {
        return Err("it does not name one trust domain");
    };
    let domain = uri
        .strip_prefix("spiffe://")
        .and_then(|domain| TrustDomain::new(domain).ok());
    Ok((
        domain.ok_or("it names no trust domain")?,
        kind.ok_or("it names no known role")?,
    ))
}

fn is_host_name(name: &str) -> bool {
    name.len() <= HOST_NAME_BYTES_MAX && name.split('.').all(is_host_label) && name.parse::<IpAddr>().is_err()
}

fn is_host_label(label: &str) -> bool {
    (1..=HOST_LABEL_BYTES_MAX).contains(&label.len())
        && label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        && !label.starts_with('-')
        && !label.ends_with('-')
}
