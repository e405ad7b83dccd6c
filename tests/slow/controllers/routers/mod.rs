//! How controllers admit routers, show them to operators, and turn them away.

mod bans;
mod enrolment;
mod event_feed;
mod fleet;
mod registrations;
mod twins;
