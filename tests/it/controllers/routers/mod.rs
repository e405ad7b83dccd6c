//! What routers ask of controllers.

pub(crate) mod misbehaving_routers;
mod pages;
pub(crate) mod registrations;
pub(crate) mod sessions;
