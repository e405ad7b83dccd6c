//! What the cluster remembers of a router's certificate, and whether the router can still return with it.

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
    /// When it was issued.
    pub made_s: u64,
    /// Its last valid second; 0 if the router has enrolled with this key, and not shown the certificate yet.
    pub not_after_s: u64,
    /// When its issuer became valid, which tells the issuers of one authority apart; 0 if that is no trust anchor.
    pub issuer_s: u64,
}

/// A router whose certificate is good for nothing but its renewal. The transport has verified its chain and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lapsed {
    /// The identity in the certificate.
    pub router: RouterId,
    /// The certificate that it has shown.
    pub certificate: RouterCertificate,
    /// Whether its issuer was replaced. Discarded disks of controllers have the key of that issuer.
    pub is_of_former_issuer: bool,
}

/// Whether a router looks after its certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Upkeep {
    /// It has not said.
    #[default]
    Unknown,
    /// It does not, or its version cannot say so.
    Manual,
    /// It renews its certificate and follows statements of anchors. It has the one with this number.
    Follows(u64),
}

/// What controllers have observed of a router. The default is that nothing is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouterNotes {
    /// The newest certificate that it has shown.
    pub certificate: Option<RouterCertificate>,
    /// What it last reported.
    pub upkeep: Upkeep,
    /// It knows the members up to this id; 0 if that is unknown.
    pub newest_controller: u64,
    /// Since when it is gone, in milliseconds since 1970; 0 if the leader has not marked it as gone.
    #[doc(hidden)]
    pub gone_since_ms: u64,
}

impl RouterCertificate {
    /// The arguments are the fields, in their order.
    #[must_use]
    pub const fn new(key_sha256: [u8; 32], made_s: u64, not_after_s: u64, issuer_s: u64) -> Self {
        Self {
            key_sha256,
            made_s,
            not_after_s,
            issuer_s,
        }
    }

    fn replaces(&self, known: &Self) -> bool {
        if self.key_sha256 != known.key_sha256 {
            return self.made_s > known.made_s;
        }
        known.not_after_s == 0 || (self.made_s, self.issuer_s) > (known.made_s, known.issuer_s)
    }
}

impl Lapsed {
    /// The arguments are the fields, in their order.
    #[must_use]
    pub const fn new(router: RouterId, certificate: RouterCertificate, is_of_former_issuer: bool) -> Self {
        Self {
            router,
            certificate,
            is_of_former_issuer,
        }
    }
}

impl Upkeep {
    /// The number of its statement of anchors, if it follows them.
    #[must_use]
    pub const fn anchors(self) -> Option<u64> {
        match self {
            Self::Follows(number) => Some(number),
            Self::Unknown | Self::Manual => None,
        }
    }

    /// The number on the wire and on disk.
    #[must_use]
    pub const fn to_wire(self) -> u64 {
        match self {
            Self::Unknown => 0,
            Self::Manual => 1,
            Self::Follows(number) => number.saturating_add(2),
        }
    }

    /// The inverse of [`Self::to_wire`].
    #[must_use]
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
    #[must_use]
    pub const fn new(certificate: Option<RouterCertificate>, upkeep: Upkeep, newest_controller: u64) -> Self {
        Self {
            certificate,
            upkeep,
            newest_controller,
            gone_since_ms: 0,
        }
    }

    /// Adds an observation. Several controllers report in any order, so an older one changes nothing.
    #[must_use]
    pub fn merged(self, news: Self) -> Self {
        let is_newer = |new: &RouterCertificate| self.certificate.is_none_or(|known| new.replaces(&known));
        Self {
            certificate: news.certificate.filter(is_newer).or(self.certificate),
            upkeep: match (self.upkeep, news.upkeep) {
                (known, Upkeep::Unknown) => known,
                (Upkeep::Follows(known), Upkeep::Follows(new)) => Upkeep::Follows(known.max(new)),
                (_, new) => new,
            },
            newest_controller: self.newest_controller.max(news.newest_controller),
            // No single controller can observe this.
            gone_since_ms: self.gone_since_ms,
        }
    }
}
