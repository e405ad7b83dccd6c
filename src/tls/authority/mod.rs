//! A small certificate authority with one self-signed issuer for each role.
//!
//! | module | what it is |
//! |---|---|
//! | `issuer` | creates, opens and uses an issuer, and decides what it signs |
//! | `request` | certificate requests (PKCS#10), received or created here |
//! | `key` | a private key as text that is never printed and is wiped on drop |
//! | `certificate_info` | the fields of a certificate, for display and renewal |
//! | `issued` | checks that an issued certificate answers its request |
//! | `files` | key and certificate files: modes and atomic replacement |
//!
//! A role is trusted only through its own issuer, so the issuer key of routers cannot sign a controller. The authority
//! has no network and no clock: callers pass the time.

mod certificate_info;
mod files;
mod issued;
mod issuer;
mod key;
mod request;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use time::OffsetDateTime;

use pilothouse_domain::principal::RoleKind;

pub(crate) use certificate_info::parsed;
pub use certificate_info::{CertificateError, CertificateInfo, describe, leaf_issued_by, merge_bundles, split_bundle};
pub use files::{
    FileError, StagedCertificateFile, read_certificates, read_key, stage_certificates, write_certificates, write_key,
    write_pair,
};
pub use issued::{UnexpectedCertificate, check_issued};
pub use issuer::{Issuer, IssuerError, LeafSpec, SignError, issuer_scope};
pub use key::PrivateKey;
pub use request::{KeyAndRequest, REQUEST_BYTES_MAX, Request, RequestError, make_request, make_request_with_key};

/// How far the clock of a verifier may be behind that of the signer. Certificates are back-dated by it.
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValidityPeriod {
    from: OffsetDateTime,
    until: OffsetDateTime,
}

impl ValidityPeriod {
    /// A period of `lasting` from `now`, back-dated by [`CLOCK_SKEW`].
    pub fn starting(now: SystemTime, lasting: Duration) -> Self {
        let now = OffsetDateTime::from(now);
        let lasting = time::Duration::try_from(lasting).unwrap_or(time::Duration::MAX);
        Self {
            from: now - CLOCK_SKEW,
            until: now.saturating_add(lasting),
        }
    }
}

/// The plural of a role, as in file names and in the subject of its issuer.
pub const fn plural(kind: RoleKind) -> &'static str {
    match kind {
        RoleKind::Controller => "controllers",
        RoleKind::Router => "routers",
        RoleKind::Admin => "admins",
    }
}

/// Encodes a certificate as PEM. Re-encoding drops all other text of the file that it came from.
pub(super) fn certificate_text(der: &[u8]) -> String {
    section("CERTIFICATE", der)
}

/// Encodes bytes as a section of a PEM file.
pub(super) fn section(label: &str, bytes: &[u8]) -> String {
    const LINE: usize = 64;
    let encoded = STANDARD.encode(bytes);
    let mut text = format!("-----BEGIN {label}-----\n");
    let mut rest = encoded.as_str();
    while !rest.is_empty() {
        let (line, after) = rest.split_at(rest.len().min(LINE));
        text.push_str(line);
        text.push('\n');
        rest = after;
    }
    format!("{text}-----END {label}-----\n")
}
