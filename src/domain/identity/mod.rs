//! Who is who: names, addresses and versions.

pub mod endpoint;
pub mod host_names;
pub mod ids;
pub mod labels;
pub mod principal;
pub mod release;
pub mod text;
