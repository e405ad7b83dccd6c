//! Negotiates the protocol version of a session, which is the newest version that both sides support.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// A version of the router protocol. New ones are added; existing ones never change. 0 means "absent" on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProtocolVersion(NonZeroU32);

impl ProtocolVersion {
    /// A list of addresses with an index. Older routers support only this version.
    pub const FLAT: Self = Self(NonZeroU32::MIN);
    /// The complete list with cluster id, epoch, index, roles and digest.
    pub const STRUCTURED: Self = Self(NonZeroU32::MIN.saturating_add(1));

    /// Returns `None` for 0.
    pub const fn new(version: u32) -> Option<Self> {
        match NonZeroU32::new(version) {
            Some(version) => Some(Self(version)),
            None => None,
        }
    }

    /// Whether lists state their cluster and version, so that they can be compared, signed, and sent in a sequence.
    pub fn has_versioned_lists(self) -> bool {
        self >= Self::STRUCTURED
    }

    /// The version as a number.
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A range of protocol versions, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Bounds")]
pub struct ProtocolRange {
    min: ProtocolVersion,
    max: ProtocolVersion,
}

/// A decoded range whose ends may be in the wrong order.
#[derive(Deserialize)]
struct Bounds {
    min: ProtocolVersion,
    max: ProtocolVersion,
}

impl TryFrom<Bounds> for ProtocolRange {
    type Error = &'static str;

    fn try_from(bounds: Bounds) -> Result<Self, Self::Error> {
        Self::new(bounds.min, bounds.max).ok_or("the oldest protocol of a range is newer than its newest")
    }
}

impl ProtocolRange {
    /// The versions that this build supports.
    pub const SUPPORTED: Self = Self {
        min: ProtocolVersion::FLAT,
        max: ProtocolVersion::STRUCTURED,
    };
    /// The range of a router that states no version, because its build predates the field for it.
    pub const UNVERSIONED: Self = Self {
        min: ProtocolVersion::FLAT,
        max: ProtocolVersion::FLAT,
    };

    /// Returns `None` if `min` is newer than `max`.
    pub fn new(min: ProtocolVersion, max: ProtocolVersion) -> Option<Self> {
        (min <= max).then_some(Self { min, max })
    }

    /// Decodes a range. If both numbers are 0, the router's build predates these fields. If only one number is 0, the
    /// range has one version.
    pub fn from_wire(min: u32, max: u32) -> Option<Self> {
        match (ProtocolVersion::new(min), ProtocolVersion::new(max)) {
            (None, None) => Some(Self::UNVERSIONED),
            (Some(only), None) | (None, Some(only)) => Self::new(only, only),
            (Some(min), Some(max)) => Self::new(min, max),
        }
    }

    /// Oldest version of the range.
    pub const fn min(self) -> ProtocolVersion {
        self.min
    }

    /// Newest version of the range.
    pub const fn max(self) -> ProtocolVersion {
        self.max
    }

    /// All versions of the range, oldest first.
    pub fn versions(self) -> impl Iterator<Item = ProtocolVersion> {
        (self.min.get()..=self.max.get()).filter_map(ProtocolVersion::new)
    }

    /// Whether this range contains the whole other range.
    pub fn covers(self, other: Self) -> bool {
        self.min <= other.min && other.max <= self.max
    }

    /// The versions that both ranges contain; `None` if there are none.
    pub fn intersect(self, other: Self) -> Option<Self> {
        Self::new(self.min.max(other.min), self.max.min(other.max))
    }
}

impl fmt::Display for ProtocolRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            self.min.fmt(f)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

/// What one side of a session supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProtocolSupport {
    /// Supported protocol versions.
    pub protocols: ProtocolRange,
    /// Names of optional features. A side ignores names that it does not know.
    pub capabilities: BTreeSet<String>,
    /// Names of features that the other side must support.
    pub needs: BTreeSet<String>,
}

/// The result of a negotiation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NegotiatedTerms {
    /// The newest version that both sides support.
    pub protocol: ProtocolVersion,
    /// The optional features that both sides support.
    pub capabilities: BTreeSet<String>,
}

/// Why a router and a controller cannot have a session. The router keeps its list and its other sessions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
pub enum Incompatible {
    /// They have no protocol version in common.
    #[error("no common protocol: this cluster serves {ours}, the router supports {theirs}")]
    #[strum(serialize = "no_common_protocol")]
    Protocol {
        /// Versions that the cluster supports.
        ours: ProtocolRange,
        /// Versions that the router supports.
        theirs: ProtocolRange,
    },
    /// The cluster lacks a feature that the router requires.
    #[error(
        "this cluster lacks capabilities that the router requires: {}; it offers {}",
        listed(missing),
        listed(ours)
    )]
    #[strum(serialize = "missing_capability")]
    Capability {
        /// Features that the router requires and the cluster lacks.
        missing: BTreeSet<String>,
        /// Features that the cluster supports.
        ours: BTreeSet<String>,
    },
}

impl Incompatible {
    /// Stable code. New ones are added; existing ones never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }

    /// What the operator can do.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Protocol { ours, theirs } if theirs.max < ours.min => "upgrade the router",
            Self::Protocol { .. } => "upgrade the controllers, or start the router with an older protocol",
            Self::Capability { .. } => "upgrade the controllers, or start the router without that requirement",
        }
    }
}

fn listed(names: &BTreeSet<String>) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Selects the newest common version and the common features. `ours` is the controller's side, and `theirs` is the
/// router's side. Only the router's `needs` are checked.
///
/// # Errors
/// Returns [`Incompatible`] with what both sides support.
pub fn negotiate(ours: &ProtocolSupport, theirs: &ProtocolSupport) -> Result<NegotiatedTerms, Incompatible> {
    let common = ours
        .protocols
        .intersect(theirs.protocols)
        .ok_or(Incompatible::Protocol {
            ours: ours.protocols,
            theirs: theirs.protocols,
        })?;
    let missing: BTreeSet<_> = theirs.needs.difference(&ours.capabilities).cloned().collect();
    if !missing.is_empty() {
        return Err(Incompatible::Capability {
            missing,
            ours: ours.capabilities.clone(),
        });
    }
    let capabilities = ours.capabilities.intersection(&theirs.capabilities).cloned().collect();
    Ok(NegotiatedTerms {
        protocol: common.max(),
        capabilities,
    })
}
