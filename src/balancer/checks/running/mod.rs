//! Runs health checks and probes against the servers.
//!
//! | module | content |
//! |---|---|
//! | `attempt`, `command`, `dial`, `response` | one attempt |
//! | `monitor` | the attempts at one address |
//! | `names` | host names that no longer resolve |
//! | `ports` | probes of the ports that clients use |

pub mod attempt;
mod command;
pub mod dial;
pub mod monitor;
pub mod names;
pub mod ports;
mod response;
