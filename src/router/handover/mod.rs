//! Changes a running agent without cutting a connection.
//!
//! A reload and an upgrade both stop the agent, except for its forwarders, and start another. The forwarders then park
//! their sockets. The new forwarders take them up: in this process for a reload, in a new one for an upgrade.
//!
//! ```text
//! old process                                new process
//!                              <── Ready     has read its configuration
//! stops all but the forwarders   Released ──>
//!                              <── Started   runs without forwarders
//! parks the sockets               Sockets ──>                              the connections stand still
//! exits                        <── Taken     takes them up
//! ```
//!
//! If the new process sends no acceptable `Ready`, the old agent simply goes on. After a later failure before `Taken`,
//! the old process starts an agent of its own, as for a reload.
//!
//! Terms: park in `balancer/forwarder/forwarders.rs`.

mod channel;
mod parties;
mod running;

pub use self::parties::Predecessor;
pub use self::running::{RunError, run};
