//! The controllers' side of the load balancer: it runs the health checks, and joins their results with the routers'
//! reports. It knows neither Raft nor storage: `controller/balancing` connects it to them. `balancer/rules` makes the
//! decisions.
//!
//! | folder | content |
//! |---|---|
//! | [`config`] | a check as it is written, validated and stored |
//! | [`running`] | runs a check at one server, once or repeatedly |
//! | [`wire`] | reports and saved primaries as messages |
//! | [`overview`] | what all controllers and routers know about each service, for operators and for the guard |

pub mod config;
pub mod overview;
pub mod running;
pub mod wire;

/// Longest reason for the result of a check. Reasons go to the other controllers, and into events.
pub const REASON_CHARS_MAX: usize = 200;
