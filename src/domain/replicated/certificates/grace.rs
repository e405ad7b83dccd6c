//! The *renewal grace*, during which a registered router may still renew a lapsed certificate.
//!
//! The rules also read a router's notes, such as its last certificate, which the cluster stores from feature level 7
//! on.
//!
//! Terms: issuer in `guide/concepts.md`; notes in `domain/replicated/certificates/mod.rs`; lapsed in
//! `tls/trust/router_issuers.rs`.

use super::Lapsed;
use crate::identity::principal::Role;
use crate::limits::renewal::clocks_differ;
use crate::replicated::state::{ClusterState, RouterRecord};

/// Operators are warned this long before a disconnected router loses the ability to return. The warning lasts for at
/// most a sixth of the certificate's lifetime and grace.
const WARNED_BEFORE_S: u64 = 14 * 24 * 60 * 60;

/// Why a lapsed certificate is not renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum GraceRefusal {
    /// An operator has banned the router.
    #[error("the certificate has lapsed, and the router is banned")]
    Banned,
    /// The router was forgotten, or has never connected.
    #[error("the certificate has lapsed, and the router is not registered")]
    NotRegistered,
    /// The router was away for too long.
    #[error("the certificate has expired, and its grace is over")]
    GraceOver,
    /// The request has another key than the certificate.
    #[error("a lapsed certificate is renewed only for its own key")]
    OtherKey,
    /// Another key has had this id since.
    #[error("the certificate has lapsed, and is not the last one that the cluster knows of this router")]
    CertificateSuperseded,
}

/// Whether a router can connect with its certificate. The names are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum CertificateStanding {
    /// Nothing speaks against the certificate.
    Valid,
    /// The certificate has lapsed, and the router renews it when it returns.
    Renewable,
    /// The router is disconnected, and soon cannot return by itself.
    Expiring,
    /// The router can no longer return by itself.
    Expired,
    /// The certificate's issuer was dropped.
    Untrusted,
}

/// What a controller judges certificates by. Times are in seconds.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GracePolicy {
    /// The current time, since 1970.
    pub now_s: u64,
    /// How long after its end a certificate is renewed; 0 switches the grace off.
    pub grace_s: u64,
    /// The trusted issuers of routers, each as [`super::RouterCertificate::issuer_s`].
    pub issuers: Vec<u64>,
    /// The issuers whose certificates are only good for a renewal.
    pub former_issuers: Vec<u64>,
}

impl GraceRefusal {
    /// What the operator can do about any of these refusals.
    pub const HINT: &str = "if this is the right host, create a token for it and run `pilothouse router enroll` there; \
                            many routers that are late return by themselves if you raise certificates.grace_days";

    /// Stable code. New ones are added; existing ones never change.
    pub fn code(self) -> &'static str {
        self.into()
    }
}

impl GracePolicy {
    /// Decides whether a lapsed certificate is renewed for the key of a request.
    pub fn renews(&self, state: &ClusterState, lapsed: &Lapsed, key_sha256: [u8; 32]) -> Result<(), GraceRefusal> {
        let shown = &lapsed.certificate;
        let status = state.identity_status(&Role::Router(lapsed.router.clone()), Some(shown.made_s));
        if status.banned {
            return Err(GraceRefusal::Banned);
        }
        let record = state.routers.get(&lapsed.router).ok_or(GraceRefusal::NotRegistered)?;
        if self.grace_s == 0 || self.now_s > shown.not_after_s.saturating_add(self.grace_s) {
            return Err(GraceRefusal::GraceOver);
        }
        if key_sha256 != shown.key_sha256 {
            return Err(GraceRefusal::OtherKey);
        }
        let is_last = match record.notes.certificate {
            Some(known) => known.key_sha256 == shown.key_sha256,
            // The cluster has no note of this router's key. So the certificate must be from a current issuer, and no
            // host may have changed the registration after the certificate expired.
            None => !lapsed.is_of_former_issuer && record.history.updated_ms / 1_000 <= shown.not_after_s,
        };
        if !is_last || status.replaced {
            return Err(GraceRefusal::CertificateSuperseded);
        }
        Ok(())
    }

    /// Returns the standing of a router's certificate, and until when the router can return, in seconds since 1970.
    /// Returns `None` if the router has not shown a certificate yet.
    pub fn standing(&self, record: &RouterRecord<'_>, is_connected: bool) -> Option<(CertificateStanding, u64)> {
        let known = record.notes.certificate.filter(|known| known.not_after_s > 0)?;
        // Only a router that is known to renew its certificate by itself can use the grace.
        let grace_s = if record.notes.upkeep.anchors().is_some() {
            self.grace_s
        } else {
            0
        };
        let until_s = known.not_after_s.saturating_add(grace_s);
        // An `issuer_s` of 0 means that the issuer is no trust anchor itself, so it cannot be looked up.
        let is_trusted = known.issuer_s == 0 || self.issuers.contains(&known.issuer_s);
        let warned_s = WARNED_BEFORE_S.min(until_s.saturating_sub(known.made_s) / 6);
        let is_renewable = grace_s > 0 && self.former_issuers.contains(&known.issuer_s);
        let is_premature =
            known.made_s > self.now_s && clocks_differ(known.made_s.cast_signed(), self.now_s.cast_signed());
        let standing = if !is_trusted && !is_renewable {
            CertificateStanding::Untrusted
        } else if is_connected && is_trusted {
            // The router may have a newer file than its session has shown, and itself reports when that file expires.
            CertificateStanding::Valid
        } else if self.now_s > until_s {
            CertificateStanding::Expired
        } else if self.now_s > until_s - warned_s {
            CertificateStanding::Expiring
        } else if self.now_s > known.not_after_s || !is_trusted || (is_premature && grace_s > 0) {
            CertificateStanding::Renewable
        } else {
            CertificateStanding::Valid
        };
        Some((standing, until_s))
    }
}
