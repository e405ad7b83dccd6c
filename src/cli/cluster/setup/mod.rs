//! `cluster init`, `cluster invite` and `cluster restore`. They only create the files that an operator could create with
//! `pki`. `daemon/controller/unpack.rs` reads them on a controller's host.

pub(crate) mod arguments;
pub(crate) mod host;
mod invite;
pub(crate) mod restore;

pub(crate) use self::invite::{init, invite};
