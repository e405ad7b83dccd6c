//! Reads the identity and validity of a leaf certificate. Does not decide whether to trust it.
//!
//! The *identity* (`Principal`) is the certificate's single URI name, `spiffe://TRUST-DOMAIN/ROLE/ID`.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Name};

use super::authority::{CLOCK_SKEW, parsed};
use super::validity::Validity;
use pilothouse_domain::principal::{InvalidPrincipal, Principal};
use pilothouse_domain::text::excerpt;

/// Most URIs of a certificate that an error quotes.
const URIS_SHOWN_MAX: usize = 3;
/// Most characters of a name that a message shows.
const NAME_CHARS_MAX: usize = 100;

/// Why a certificate has no valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLeaf {
    #[error("is not a readable X.509 certificate")]
    Unreadable,
    /// A CA certificate can sign others, so it is not an identity.
    #[error("is a CA certificate: a leaf is needed")]
    Authority,
    #[error("has {count} URI names ({shown}): exactly one is needed, spiffe://TRUST-DOMAIN/ROLE/ID")]
    Uris {
        count: usize,
        /// The first `URIS_SHOWN_MAX` of them.
        shown: String,
    },
    /// The URI is not a SPIFFE id of a controller, router or admin.
    #[error("has the URI name {uri:?}, which {why}")]
    Foreign {
        /// The URI, cut to 100 characters.
        uri: String,
        why: InvalidPrincipal,
    },
}

/// Identity and validity of a leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    pub principal: Principal,
    /// First second at which it is valid, in Unix time.
    pub not_before: i64,
    /// Last second at which it is valid, in Unix time.
    pub not_after: i64,
}

impl Leaf {
    /// When the certificate was issued, in Unix seconds. Our issuers back-date certificates by [`CLOCK_SKEW`].
    pub fn made_s(&self) -> u64 {
        u64::try_from(self.not_before)
            .unwrap_or(0)
            .saturating_add(CLOCK_SKEW.as_secs())
    }

    pub const fn validity(&self) -> Validity {
        Validity {
            not_before: self.not_before,
            not_after: self.not_after,
        }
    }

    /// The time at which this process verifies its peers: `clock`, but never before the start of its own certificate. A
    /// device without a battery starts in 1970, when no controller's certificate is valid yet.
    pub(super) fn verification_time(&self, clock: UnixTime) -> UnixTime {
        clock.max(unix_time(self.not_before))
    }
}

/// A client gives rustls its own leaf as the clock by which it verifies servers. `Leaf::verification_time` says why.
impl TimeProvider for Leaf {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.verification_time(UnixTime::now()))
    }
}

/// Parses a leaf (DER) without verifying its chain.
pub fn read_leaf(der: &[u8]) -> Result<Leaf, InvalidLeaf> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| InvalidLeaf::Unreadable)?;
    if !rest.is_empty() {
        return Err(InvalidLeaf::Unreadable);
    }
    // An unreadable extension may be the one that marks a CA.
    let constraints = certificate.basic_constraints().map_err(|_| InvalidLeaf::Unreadable)?;
    if constraints.is_some_and(|constraints| constraints.value.ca) {
        return Err(InvalidLeaf::Authority);
    }
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| InvalidLeaf::Unreadable)?;
    let names = names.map_or(&[][..], |names| &names.value.general_names);
    let uris: Vec<&str> = names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    let [uri] = uris[..] else {
        let shown: Vec<String> = uris
            .iter()
            .take(URIS_SHOWN_MAX)
            .map(|uri| excerpt(uri, NAME_CHARS_MAX))
            .collect();
        return Err(InvalidLeaf::Uris {
            count: uris.len(),
            shown: shown.join(", "),
        });
    };
    let principal = uri.parse().map_err(|why| InvalidLeaf::Foreign {
        uri: excerpt(uri, NAME_CHARS_MAX),
        why,
    })?;
    let validity = certificate.validity();
    Ok(Leaf {
        principal,
        not_before: validity.not_before.timestamp(),
        not_after: validity.not_after.timestamp(),
    })
}

/// Whether a certificate (DER) may authenticate a client. Without an extended key usage it may (RFC 5280, 4.2.1.12).
pub(super) fn allows_clients(der: &[u8]) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return false;
    };
    certificate
        .extended_key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth))
}

/// Whether `issuer` is a CA whose key has signed `certificate` (both DER).
pub(super) fn has_signed(issuer: &[u8], certificate: &[u8]) -> bool {
    let (Some(issuer), Some(certificate)) = (parsed(issuer), parsed(certificate)) else {
        return false;
    };
    issuer.is_ca() && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

/// Whether a certificate (DER) is its own issuer, by name and by key. An issuer that its predecessor has signed may have
/// the same name, but is no root.
pub(super) fn is_root(der: &[u8]) -> bool {
    let names_itself = parsed(der).is_some_and(|x509| x509.subject().as_raw() == x509.issuer().as_raw());
    names_itself && has_signed(der, der)
}

/// When a certificate (DER) becomes valid, in Unix seconds; 0 if it is not readable.
pub(super) fn since_s(der: &[u8]) -> u64 {
    validity(der).map_or(0, |valid| valid.not_before.try_into().unwrap_or(0))
}

pub(super) fn unix_time(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)))
}

/// The validity of any certificate (DER); `None` if it is not readable.
pub fn validity(der: &[u8]) -> Option<Validity> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let validity = certificate.validity();
    Some(Validity {
        not_before: validity.not_before.timestamp(),
        not_after: validity.not_after.timestamp(),
    })
}

/// The common name of the issuer that a certificate (DER) names, for messages.
pub(super) fn issuer_name(der: &[u8]) -> String {
    match X509Certificate::from_der(der) {
        Ok((_, certificate)) => common_name(certificate.issuer()),
        Err(_) => String::new(),
    }
}

/// The common name in a distinguished name, for messages.
pub(super) fn common_name(name: &X509Name<'_>) -> String {
    excerpt(
        name.iter_common_name()
            .find_map(|name| name.as_str().ok())
            .unwrap_or("without a name"),
        NAME_CHARS_MAX,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_present_is_never_before_the_own_certificate() {
        let principal = "spiffe://example.org/router/edge-7".parse().unwrap();
        let leaf = Leaf {
            principal,
            not_before: 1_000,
            not_after: 2_000,
        };
        let present = |clock| {
            leaf.verification_time(UnixTime::since_unix_epoch(Duration::from_secs(clock)))
                .as_secs()
        };
        assert_eq!([0, 1_500, 3_000].map(present), [1_000, 1_500, 3_000]);
    }
}
