//! What routers ask of controllers.

pub(crate) mod bans;
pub(crate) mod enrolment;
pub(crate) mod event_feed;
pub(crate) mod fleet;
pub(crate) mod misbehaving_routers;
pub(crate) mod registrations;
pub(crate) mod sessions;
