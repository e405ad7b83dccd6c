//! The grace: a registered router may renew a certificate that has expired, or whose issuer was replaced.

use super::Lapsed;
use crate::identity::principal::Role;
use crate::replicated::state::{ClusterState, RouterRecord};

/// Operators are warned this long before a disconnected router cannot return, but for at most a sixth of its time.
const WARNED_BEFORE_S: u64 = 14 * 24 * 60 * 60;

/// Why a lapsed certificate is not renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum GraceRefusal {
    /// An operator has banned it.
    #[error("the certificate has lapsed, and the router is banned")]
    Banned,
    /// It was forgotten, or has never connected.
    #[error("the certificate has lapsed, and the router is not registered")]
    NotRegistered,
    /// It was away for too long.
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
pub enum Standing {
    /// Nothing speaks against it.
    Valid,
    /// It has lapsed, and the router renews it when it returns.
    Renewable,
    /// The router is disconnected, and soon cannot return by itself.
    Expiring,
    /// That time is over.
    Expired,
    /// Its issuer was dropped.
    Untrusted,
}

/// What a controller judges certificates by. Times are in seconds.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Policy {
    /// The present, since 1970.
    pub now_s: u64,
    /// How long after its end a certificate is renewed; 0 switches the grace off.
    pub grace_s: u64,
    /// The trusted issuers of routers, each as [`super::RouterCertificate::issuer_s`].
    pub issuers: Vec<u64>,
    /// Those that are good for renewals alone.
    pub former_issuers: Vec<u64>,
}

impl GraceRefusal {
    /// What the operator can do about any of them.
    pub const HINT: &str = "if this is the right host, create a token for it and run `pilothouse router enroll` there; \
                            many routers that are late return by themselves if you raise certificates.grace_days";

    /// Stable code. New ones are added; existing ones never change.
    #[must_use]
    pub fn code(self) -> &'static str {
        self.into()
    }
}

impl Policy {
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
            // The router has been away since before the cluster took notes, unless another host has registered since.
            None => !lapsed.is_of_former_issuer && record.history.updated_ms / 1_000 <= shown.not_after_s,
        };
        if !is_last || status.replaced {
            return Err(GraceRefusal::CertificateSuperseded);
        }
        Ok(())
    }

    /// The standing of a router's certificate, and until when the router can return; `None` if it is unknown.
    #[must_use]
    pub fn standing(&self, record: &RouterRecord<'_>, is_connected: bool) -> Option<(Standing, u64)> {
        let known = record.notes.certificate.filter(|known| known.not_after_s > 0)?;
        let grace_s = record.notes.upkeep.anchors().map_or(0, |_| self.grace_s);
        let until_s = known.not_after_s.saturating_add(grace_s);
        let is_trusted = known.issuer_s == 0 || self.issuers.contains(&known.issuer_s);
        let warned_s = WARNED_BEFORE_S.min(until_s.saturating_sub(known.made_s) / 6);
        let standing = match () {
            () if !is_trusted && (grace_s == 0 || !self.former_issuers.contains(&known.issuer_s)) => {
                Standing::Untrusted
            }
            // It may have a newer file than its session has shown, and reports the end of that itself.
            () if is_connected && is_trusted => Standing::Valid,
            () if self.now_s > until_s => Standing::Expired,
            () if self.now_s > until_s - warned_s => Standing::Expiring,
            () if self.now_s > known.not_after_s || !is_trusted => Standing::Renewable,
            () => Standing::Valid,
        };
        Some((standing, until_s))
    }
}
