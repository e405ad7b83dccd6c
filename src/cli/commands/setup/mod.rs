//! A cluster with one command on each host. It only creates the files that an operator could create with `pki`.
//!
//! | module | where it runs | what it does |
//! |---|---|---|
//! | `invite` | the operator's host | `cluster init` and `cluster invite`, which create invitations |
//! | `unpack` | a controller's host | turns an invitation into certificates and a configuration, once |
//! | `accept` | the same | asks the cluster whether the invitation may be used |
//! | `host` | both | the name and the ports that follow from an address |

mod accept;
mod host;
mod invite;
mod unpack;

pub(super) use self::invite::{init, invite};
pub(super) use self::unpack::unpack;
