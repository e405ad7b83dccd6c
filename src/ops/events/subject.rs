//! What an event is about: a process, a member, a router or a file.

use std::fmt;

/// What an event is about. Kind and subject together identify a condition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// The process that raised the event.
    Itself,
    Router(String),
    Controller(String),
    /// The process at an address.
    Address(String),
    File(String),
    /// The name of a certificate file, such as `ca-routers`.
    Certificate(String),
    /// A named limit, such as `sessions`.
    Limit(&'static str),
    /// The name of a service, or `SERVICE at ADDRESS` for one of its servers.
    Service(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Itself => f.write_str("itself"),
            Self::Router(id) => write!(f, "router {id}"),
            Self::Controller(id) => write!(f, "controller {id}"),
            Self::Address(address) => f.write_str(address),
            Self::File(path) => f.write_str(path),
            Self::Certificate(name) => write!(f, "certificate {name}"),
            Self::Limit(name) => write!(f, "limit of {name}"),
            Self::Service(name) => write!(f, "service {name}"),
        }
    }
}
