//! The identity in a certificate: `spiffe://<trust domain>/{controller,router,admin,viewer}/<id>`.
//!
//! This is a SPIFFE id (standard "SPIFFE-ID", section 2) with one of four paths. Certificates are verified elsewhere.
#![warn(missing_docs)]

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use strum::VariantArray as _;

use super::ids::{AdminId, ControllerId, InvalidId, RouterId};

/// Longest trust domain, in bytes (SPIFFE-ID, section 2.1).
pub const TRUST_DOMAIN_BYTES_MAX: usize = 255;

const SCHEME: &str = "spiffe://";

/// The trust domain of an identity: `[a-z0-9._-]{1,255}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TrustDomain(String);

impl TrustDomain {
    /// Checks a text against `[a-z0-9._-]{1,255}`.
    ///
    /// # Errors
    /// Returns [`InvalidPrincipal::TrustDomain`] if it does not match.
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidPrincipal> {
        let text = text.into();
        let has_valid_length = !text.is_empty() && text.len() <= TRUST_DOMAIN_BYTES_MAX;
        let has_valid_characters = text
            .chars()
            .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-' | '_'));
        if has_valid_length && has_valid_characters {
            Ok(Self(text))
        } else {
            Err(InvalidPrincipal::TrustDomain)
        }
    }

    /// The trust domain as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TrustDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for TrustDomain {
    type Err = InvalidPrincipal;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl TryFrom<String> for TrustDomain {
    type Error = InvalidPrincipal;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::new(text)
    }
}

impl From<TrustDomain> for String {
    fn from(domain: TrustDomain) -> Self {
        domain.0
    }
}

/// Kind of a certificate's owner. Its text is the path segment in an identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum RoleKind {
    /// A member of the cluster, or a controller that is joining.
    Controller,
    /// A client of the cluster.
    Router,
    /// An operator. This kind includes viewers, who may only read.
    Admin,
}

impl FromStr for RoleKind {
    type Err = InvalidPrincipal;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|kind| kind.to_string() == text)
            .ok_or(InvalidPrincipal::Role)
    }
}

/// The owner of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A controller with its Raft node id.
    Controller(ControllerId),
    /// A router.
    Router(RouterId),
    /// An operator.
    Admin(AdminId),
    /// An operator who may only read. A viewer has the same issuer, the same kind of name and the same bans as an
    /// admin.
    Viewer(AdminId),
}

impl Role {
    /// Parses the two path segments of an identity.
    ///
    /// # Errors
    /// Returns [`InvalidPrincipal`] if the role is unknown, or `id` is not valid for it.
    pub fn parse(role: &str, id: &str) -> Result<Self, InvalidPrincipal> {
        match role {
            "viewer" => Ok(Self::Viewer(AdminId::new(id)?)),
            kind => Self::new(kind.parse()?, id),
        }
    }

    /// The owner of this kind with this id.
    ///
    /// # Errors
    /// Returns [`InvalidPrincipal`] if `id` is not valid for this kind.
    pub fn new(kind: RoleKind, id: &str) -> Result<Self, InvalidPrincipal> {
        Ok(match kind {
            RoleKind::Controller => Self::Controller(canonical_number(id)?),
            RoleKind::Router => Self::Router(RouterId::new(id)?),
            RoleKind::Admin => Self::Admin(AdminId::new(id)?),
        })
    }

    /// Kind of the owner.
    pub const fn kind(&self) -> RoleKind {
        match self {
            Self::Controller(_) => RoleKind::Controller,
            Self::Router(_) => RoleKind::Router,
            Self::Admin(_) | Self::Viewer(_) => RoleKind::Admin,
        }
    }
}

/// Rejects ids such as `07`, so that each controller has only one identity.
fn canonical_number(text: &str) -> Result<ControllerId, InvalidPrincipal> {
    let id: ControllerId = text.parse()?;
    if id.to_string() == text {
        Ok(id)
    } else {
        Err(InvalidPrincipal::Form)
    }
}

/// `controller/1`, `router/edge-7`, `admin/alice`.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(id) => write!(f, "controller/{id}"),
            Self::Router(id) => write!(f, "router/{id}"),
            Self::Admin(id) => write!(f, "admin/{id}"),
            Self::Viewer(id) => write!(f, "viewer/{id}"),
        }
    }
}

/// The identity in a certificate: its owner within a trust domain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    /// The trust domain in which `role` is valid.
    pub domain: TrustDomain,
    /// The owner within the trust domain.
    pub role: Role,
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.domain, self.role)
    }
}

impl FromStr for Principal {
    type Err = InvalidPrincipal;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix(SCHEME).ok_or(InvalidPrincipal::Form)?;
        let mut parts = rest.split('/');
        let (Some(domain), Some(kind), Some(id), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(InvalidPrincipal::Form);
        };
        Ok(Self {
            domain: TrustDomain::new(domain)?,
            role: Role::parse(kind, id)?,
        })
    }
}

/// Why a text is not a valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPrincipal {
    /// The text does not match `spiffe://<trust domain>/<role>/<id>`.
    #[error("is not of the form spiffe://TRUST-DOMAIN/{{controller,router,admin}}/ID")]
    Form,
    /// The trust domain is missing or malformed.
    #[error("has no trust domain of 1 to {TRUST_DOMAIN_BYTES_MAX} characters a-z 0-9 . _ -")]
    TrustDomain,
    /// The role is unknown.
    #[error("has a role that is neither controller, router, admin nor viewer")]
    Role,
    /// The id is malformed.
    #[error(transparent)]
    Id(#[from] InvalidId),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_identity_has_only_one_text_form() {
        for text in [
            "spiffe://example.org/controller/1",
            "spiffe://net-1.example/router/edge-7.B_2",
            "spiffe://x/admin/alice",
        ] {
            assert_eq!(text.parse::<Principal>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "https://example.org/controller/1",
            "SPIFFE://example.org/controller/1",
            "spiffe://Example.org/controller/1",
            "spiffe:///controller/1",
            "spiffe://example.org:443/controller/1",
            "spiffe://example.org/controller/0",
            "spiffe://example.org/controller/01",
            "spiffe://example.org/controller/one",
            "spiffe://example.org/controller/1/",
            "spiffe://example.org//controller/1",
            "spiffe://example.org/controller/1/router/x",
            "spiffe://example.org/owner/1",
            "spiffe://example.org/router/",
            "spiffe://example.org/router/a%20b",
            "spiffe://example.org/router/a?b",
            "spiffe://example.org/admin/alice#x",
        ] {
            assert!(text.parse::<Principal>().is_err(), "{text}");
        }
        let long = format!("spiffe://{}/admin/a", "x".repeat(TRUST_DOMAIN_BYTES_MAX + 1));
        assert!(long.parse::<Principal>().is_err());
    }
}
