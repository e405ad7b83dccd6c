//! Whole controllers in this process, with TLS.

mod reach;
mod secure;

#[path = "../../it/controllers/audit_trail.rs"]
mod audit_trail;
#[allow(dead_code, reason = "shared with the quick tests")]
#[path = "../../it/controllers/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "shared with the quick tests")]
#[path = "../../it/controllers/router.rs"]
mod router;
#[path = "../../it/controllers/waiting.rs"]
mod waiting;
