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

pub use crate::errors::InvalidRequest;
