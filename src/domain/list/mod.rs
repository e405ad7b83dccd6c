//! The controller list, and what a router accepts.

pub mod acceptance;
pub mod controller_list;
pub mod endorsement;
pub mod membership;
pub mod services;
