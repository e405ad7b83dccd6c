//! Whole controllers in this process: under faults, under operators, and with TLS.

mod audit_trail;
mod faults;
mod gone_routers;
mod incidents;
mod operators;
mod reach;
mod relay_limits;
mod secure;
