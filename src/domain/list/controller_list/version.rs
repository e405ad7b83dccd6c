//! Versions and digests of controller lists.

use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// A period in the life of a cluster. Each recovery or restore begins a later epoch, whose lists are newer even if
/// their log index is lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(NonZeroU32);

impl Epoch {
    /// The epoch of a new cluster.
    pub const FIRST: Self = Self(NonZeroU32::MIN);

    /// Returns `None` for 0, which means "absent" on the wire.
    pub const fn new(epoch: u32) -> Option<Self> {
        match NonZeroU32::new(epoch) {
            Some(epoch) => Some(Self(epoch)),
            None => None,
        }
    }

    /// The epoch as a number.
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Version of a list: lists are ordered by epoch first, then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Written")]
pub struct ListVersion {
    /// Epoch of the cluster.
    pub epoch: Epoch,
    /// Index of the membership log entry plus 1, so that it is never 0.
    pub index: u64,
}

/// A decoded version whose index may be 0.
#[derive(Deserialize)]
struct Written {
    epoch: Epoch,
    index: u64,
}

impl TryFrom<Written> for ListVersion {
    type Error = &'static str;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        Self::from_wire(written.epoch.get(), written.index).ok_or("the index of a list version is 0")
    }
}

impl ListVersion {
    /// The version of a list derived from the membership entry at `log_index`.
    pub const fn at(epoch: Epoch, log_index: u64) -> Self {
        Self {
            epoch,
            index: log_index.saturating_add(1),
        }
    }

    /// Decodes a version. Returns `None` if either part is 0, which means "absent" on the wire.
    pub fn from_wire(epoch: u32, index: u64) -> Option<Self> {
        let epoch = Epoch::new(epoch)?;
        (index != 0).then_some(Self { epoch, index })
    }

    /// The version as the single number of protocol 1: `epoch << 32 | index`. An index beyond 32 bits carries into the
    /// epoch instead of wrapping, so the number never decreases within an epoch.
    pub fn flat_index(self) -> u64 {
        (u64::from(self.epoch.get()) << 32).saturating_add(self.index)
    }
}

impl fmt::Display for ListVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.index)
    }
}

/// A digest of a list's canonical bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest {
    /// How the digest was computed. Digests of different schemes cannot be compared.
    pub scheme: DigestScheme,
    /// The hash value that `scheme` produced.
    pub bytes: [u8; 32],
}

impl Digest {
    /// Whether both digests are equal, or `None` if their schemes differ.
    pub fn same_content(&self, other: &Self) -> Option<bool> {
        (self.scheme == other.scheme).then_some(self.bytes == other.bytes)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes[..8].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// How a digest is computed. New numbers are added; existing ones never change. 0 means "absent".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DigestScheme(pub u32);

impl DigestScheme {
    /// SHA-256 over the canonical bytes of the list's encoding.
    pub const SHA256: Self = Self(1);
}
