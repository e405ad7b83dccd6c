//! `cluster init`, `cluster invite` and `cluster restore`. Each runs on the operator's machine, and writes invitations:
//! the files with which controllers start. They hold certificates and keys that an operator could also create with
//! `pki`. `daemon/controller/invitation` reads them on a controller's host.

pub(crate) mod arguments;
mod invite;
pub(crate) mod restore;

pub(crate) use self::invite::{init, invite};
