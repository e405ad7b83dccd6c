//! What routers ask of controllers.

pub(crate) mod misbehaving_routers;
pub(crate) mod registrations;
pub(crate) mod sessions;
