//! Whole controllers in this process: real Raft, real ports, real files; only the network between them can be cut.

mod admin;
mod audit;
mod backups;
mod bans;
mod clocks;
pub(crate) mod cluster;
mod enrolment;
mod event_feed;
mod faults;
mod fleet;
mod incidents;
mod interfaces;
mod leader_changes;
mod maintenance;
mod misbehaving_routers;
mod monitoring;
mod registrations;
mod relay_limits;
mod router;
mod secure;
mod sessions;
mod shutdown;
mod upgrades;
mod webhooks;
