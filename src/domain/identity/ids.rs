//! Identifiers that are valid by construction.
//!
//! The caller passes in the 128 random bits for random identifiers.
#![warn(missing_docs)]

use std::borrow::Borrow;
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::text::excerpt;

/// Longest router id or controller name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// Why a text is not a valid identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidId {
    /// The text is empty.
    #[error("{kind} is empty: give 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ -")]
    Empty {
        /// Kind of identifier, such as "router id".
        kind: &'static str,
    },
    /// Longer than [`NAME_BYTES_MAX`].
    #[error("{kind} has {length} bytes, the limit is {NAME_BYTES_MAX}: choose a shorter one")]
    TooLong {
        /// Name of the identifier in the message.
        kind: &'static str,
        /// Length of the text in bytes.
        length: usize,
    },
    /// A character outside of `[A-Za-z0-9._-]`.
    #[error("{kind} contains {character:?}: only A-Z a-z 0-9 . _ - are allowed")]
    Character {
        /// Name of the identifier in the message.
        kind: &'static str,
        /// The first disallowed character.
        character: char,
    },
    /// The text is not a positive number.
    #[error("controller id {text:?} is not a number above 0")]
    NotAControllerId {
        /// The text, truncated for display.
        text: String,
    },
    /// The text is not 32 hexadecimal digits with optional hyphens.
    #[error("{kind} {text:?} is not a UUID (32 hexadecimal digits, hyphens allowed)")]
    NotAUuid {
        /// Name of the identifier in the message, such as `cluster id`.
        kind: &'static str,
        /// The text, truncated for display.
        text: String,
    },
}

/// A controller's Raft node id. It is never 0, and a cluster never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ControllerId(NonZeroU64);

impl ControllerId {
    /// Returns `None` for 0, which means "absent" on the wire.
    pub const fn new(id: u64) -> Option<Self> {
        match NonZeroU64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The number that Raft and the wire use.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for ControllerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ControllerId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `parse` alone would accept a plus sign.
        let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse().ok().and_then(Self::new) {
            Some(id) if has_only_digits => Ok(id),
            _ => Err(InvalidId::NotAControllerId {
                text: excerpt(text, NAME_BYTES_MAX),
            }),
        }
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Checks `text` against `[A-Za-z0-9._-]{1,63}`.
            pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidId> {
                let text = text.as_ref();
                check_name($kind, text)?;
                Ok(Self(text.into()))
            }

            /// The identifier as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidId;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.to_string()
            }
        }
    };
}

name!(
    /// A router's id, chosen by its operator: `[A-Za-z0-9._-]{1,63}`.
    RouterId,
    "router id"
);
name!(
    /// A controller's human-readable name, unique in the cluster: `[A-Za-z0-9._-]{1,63}`.
    ControllerName,
    "controller name"
);
name!(
    /// The operator id in an admin certificate: `[A-Za-z0-9._-]{1,63}`.
    AdminId,
    "admin id"
);
name!(
    /// A site or region whose routers prefer its controllers: `[A-Za-z0-9._-]{1,63}`.
    Zone,
    "zone"
);

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(u128);

        impl $name {
            /// Wraps 128 random bits that the caller generated.
            pub const fn from_u128(bits: u128) -> Self {
                Self(bits)
            }

            /// Decodes 16 big-endian bytes. Returns `None` for any other length, and for all zeros, which means
            /// "absent".
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                let bits = u128::from_be_bytes(bytes.try_into().ok()?);
                (bits != 0).then_some(Self(bits))
            }

            /// 16 big-endian bytes, as on the wire and on disk.
            pub const fn to_bytes(self) -> [u8; 16] {
                self.0.to_be_bytes()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let hex = format!("{:032x}", self.0);
                write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                parse_uuid(text).map(Self).ok_or_else(|| InvalidId::NotAUuid { kind: $kind, text: excerpt(text, NAME_BYTES_MAX) })
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidId;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }
    };
}

random_id!(
    /// Identifies a cluster. The controller that bootstraps the cluster generates it.
    ClusterId,
    "cluster id"
);
random_id!(
    /// Identifies one formatting of a data directory, so that a controller with a wiped disk cannot return as the same
    /// voter.
    Incarnation,
    "incarnation"
);
random_id!(
    /// Identifies one start of a process.
    BootId,
    "boot id"
);
random_id!(
    /// Identifies the recovery that began an epoch, because two recoveries in one second begin the same epoch. It
    /// also says [where the recovery began](crate::recovery::recovered_from).
    RecoveryId,
    "recovery id"
);

random_id!(
    /// Identifies a join token.
    TokenId,
    "token id"
);

fn check_name(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    if text.is_empty() {
        return Err(InvalidId::Empty { kind });
    }
    if text.len() > NAME_BYTES_MAX {
        return Err(InvalidId::TooLong {
            kind,
            length: text.len(),
        });
    }
    match text
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-'))
    {
        Some(character) => Err(InvalidId::Character { kind, character }),
        None => Ok(()),
    }
}

fn parse_uuid(text: &str) -> Option<u128> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let well_formed = digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    let bits = u128::from_str_radix(&digits, 16).ok()?;
    (well_formed && bits != 0).then_some(bits)
}
