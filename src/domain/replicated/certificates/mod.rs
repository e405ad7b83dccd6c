//! What the cluster remembers of a router's certificate, and whether the router can still return with it.
//!
//! When the anchors change, the controllers pass them on in a statement. A router's *upkeep* says whether it renews its
//! certificate and takes such statements by itself. Its *notes* are these facts as the cluster stores them beside its
//! registration.
//!
//! Terms: anchor in `guide/concepts.md`; statement in `tls/files/credentials/mod.rs`.

pub mod grace;
#[cfg(test)]
mod tests;

use crate::identity::ids::RouterId;

/// The facts of a router's certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouterCertificate {
    /// SHA-256 of its public key.
    pub key_sha256: [u8; 32],
    /// When the certificate was issued.
    pub made_s: u64,
    /// The certificate's last valid second. It is 0 if the router has enrolled with this key, but has not shown the
    /// certificate yet.
    pub not_after_s: u64,
    /// When the certificate's issuer became valid, which tells the issuers of one CA apart. It is 0 if that issuer is
    /// no trust anchor.
    pub issuer_s: u64,
}

/// A router whose certificate is good for nothing but its renewal. The transport has verified its chain and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lapsed {
    /// The identity in the certificate.
    pub router: RouterId,
    /// The certificate that the router has shown.
    pub certificate: RouterCertificate,
    /// Whether the certificate's issuer was replaced. That matters because discarded disks of controllers have the key
    /// of that issuer.
    pub is_of_former_issuer: bool,
}

/// Whether a router renews its certificate, and follows changes of the trust anchors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Upkeep {
    /// The router has not reported this.
    #[default]
    Unknown,
    /// The router does not renew its certificate, or is too old to report that.
    Manual,
    /// The router renews its certificate, and follows the controllers' statements of trust anchors. The number is that
    /// of its current statement.
    Follows(u64),
}

/// What controllers have observed of a router. The default is that nothing is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouterNotes {
    /// The newest certificate that the router has shown.
    pub certificate: Option<RouterCertificate>,
    /// What the router last reported about its renewals.
    pub upkeep: Upkeep,
    /// The highest id of a member that the router is known to have heard of. It is 0 if that is unknown.
    pub newest_controller: u64,
    /// Since when the router is gone, in milliseconds since 1970. It is 0 if the leader has not marked the router as
    /// gone.
    pub gone_since_ms: u64,
}

impl RouterCertificate {
    /// The arguments are the fields, in their order.
    pub const fn new(key_sha256: [u8; 32], made_s: u64, not_after_s: u64, issuer_s: u64) -> Self {
        Self {
            key_sha256,
            made_s,
            not_after_s,
            issuer_s,
        }
    }

    /// Whether this certificate is newer than the `known` one.
    fn replaces(&self, known: &Self) -> bool {
        if self.key_sha256 != known.key_sha256 {
            return self.made_s > known.made_s;
        }
        known.not_after_s == 0 || (self.made_s, self.issuer_s) > (known.made_s, known.issuer_s)
    }
}

impl Lapsed {
    /// The arguments are the fields, in their order.
    pub const fn new(router: RouterId, certificate: RouterCertificate, is_of_former_issuer: bool) -> Self {
        Self {
            router,
            certificate,
            is_of_former_issuer,
        }
    }
}

impl Upkeep {
    /// The number of the router's statement of trust anchors, if it follows such statements.
    pub const fn anchors(self) -> Option<u64> {
        match self {
            Self::Follows(number) => Some(number),
            Self::Unknown | Self::Manual => None,
        }
    }

    /// The number on the wire and on disk.
    pub const fn to_wire(self) -> u64 {
        match self {
            Self::Unknown => 0,
            Self::Manual => 1,
            Self::Follows(number) => number.saturating_add(2),
        }
    }

    /// The inverse of [`Self::to_wire`].
    pub const fn from_wire(number: u64) -> Self {
        match number {
            0 => Self::Unknown,
            1 => Self::Manual,
            _ => Self::Follows(number - 2),
        }
    }
}

impl RouterNotes {
    /// The arguments are the fields, in their order.
    pub const fn new(certificate: Option<RouterCertificate>, upkeep: Upkeep, newest_controller: u64) -> Self {
        Self {
            certificate,
            upkeep,
            newest_controller,
            gone_since_ms: 0,
        }
    }

    /// Adds an observation. Several controllers report in any order, so the newer certificate and the higher numbers
    /// win, whichever came first. Between `Manual` and `Follows`, the later report wins.
    #[must_use]
    pub fn merged(self, news: Self) -> Self {
        let newer_certificate = news
            .certificate
            .filter(|new| self.certificate.is_none_or(|known| new.replaces(&known)));
        Self {
            certificate: newer_certificate.or(self.certificate),
            upkeep: match (self.upkeep, news.upkeep) {
                (known, Upkeep::Unknown) => known,
                (Upkeep::Follows(known), Upkeep::Follows(new)) => Upkeep::Follows(known.max(new)),
                (_, new) => new,
            },
            newest_controller: self.newest_controller.max(news.newest_controller),
            // No single controller can observe that a router is gone.
            gone_since_ms: self.gone_since_ms,
        }
    }
}
