//! Conversion between wire types, which are the generated protobuf messages, and domain types. A conversion from the
//! wire also validates the values. Controller lists are converted in `list_codec`.

pub mod certificates;
pub mod change;
pub mod events;
pub mod registration;
pub mod services;
pub mod session;
pub mod status;
pub mod token;
pub mod upgrade;
pub mod verdicts;

pub use crate::errors::InvalidRequest;
