//! Whole controllers in this process: under faults, under operators, and with TLS.

mod audit_trail;
mod clocks;
mod faults;
mod gone_routers;
mod incidents;
mod interfaces;
mod leader_changes;
mod operators;
mod reach;
mod relay_limits;
mod routers;
mod secure;
