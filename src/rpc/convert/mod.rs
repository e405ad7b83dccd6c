//! Conversion between wire and domain types. All received values are validated here.

pub mod certificates;
pub mod change;
pub mod events;
pub mod registration;
pub mod services;
pub mod session;
pub mod status;
pub mod token;
pub mod upgrade;
#[doc(hidden)]
pub mod verdicts;

use pilothouse_domain::endpoint::InvalidEndpoint;
use pilothouse_domain::ids::InvalidId;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    #[error(transparent)]
    Id(#[from] InvalidId),
    #[error("the boot id has {length} bytes: use 16 random bytes for each start of the router")]
    BootId { length: usize },
    #[error("the sequence is 0: number the registrations of each start from 1")]
    Sequence,
    #[error("the protocol range {min} to {max} is invalid")]
    Protocols { min: u32, max: u32 },
    #[error("the forwarded token is malformed")]
    Token,
    #[error("there are too many public keys, or one is too large")]
    Keys,
    #[error("{what} is missing")]
    Missing { what: &'static str },
    #[error("{text:?} {reason}")]
    Endpoint { text: String, reason: InvalidEndpoint },
    #[error("more than 64 capabilities are required, or one has a name of more than 64 bytes")]
    Capabilities,
    /// The feature level is missing: 0 means "absent" on the wire.
    #[error("the feature level is 0")]
    Level,
    #[error("the controller id is 0")]
    ControllerId,
}
