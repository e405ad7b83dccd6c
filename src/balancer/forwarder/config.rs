//! The table `[[output.forward]]` of a router's configuration, as written and as validated.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_domain::services::ServiceName;

const GRACE_S_DEFAULT: u64 = 30;
const GRACE_S_MAX: u64 = 24 * 3_600;
const LOST_AFTER_S_DEFAULT: u64 = 30;
const LOST_AFTER_S: RangeInclusive<u64> = 5..=3_600;
const CONNECTIONS_DEFAULT: usize = 8_192;
const CONNECTIONS_MAX: usize = 1_000_000;

/// A forwarder, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ForwardFile {
    /// Name of the service. Required.
    pub service: String,
    /// Where clients connect: `ADDRESS:PORT`, or `PORT` for 127.0.0.1. Required.
    pub listen: String,
    /// Seconds for which connections to a drained member stay open; at most a day. Default: 30.
    pub grace_s: Option<u64>,
    /// Most connections at a time; further ones are reset. Default: 8,192.
    pub connections_max: Option<usize>,
    /// Seconds within which a connection is reset if its peer's host answers nothing; 5 to 3,600. Default: 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_after_s: Option<u64>,
    /// `round_robin` (default), or `sticky` to send all clients to the same healthy server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance: Option<String>,
}

/// A validated [`ForwardFile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward {
    pub(crate) service: ServiceName,
    pub(crate) listen: SocketAddr,
    /// How long connections to a drained server stay open.
    pub(crate) grace: Duration,
    pub(crate) connections_max: usize,
    /// The time within which a connection is reset if its peer's host answers nothing.
    pub(crate) lost_after: Duration,
    /// Whether all clients go to the same healthy server, instead of round robin.
    pub(crate) is_sticky: bool,
}

impl Forward {
    /// Where clients connect.
    pub const fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// The service whose servers get the clients.
    pub const fn service(&self) -> &ServiceName {
        &self.service
    }

    /// The service and the address, for an operator.
    pub fn name(&self) -> String {
        format!("{} on {}", self.service, self.listen)
    }

    /// Whether the operator has raised `lost_after_s` above its default. The forwarder then leaves a silent host early
    /// only if the server also fails its health check.
    pub(crate) const fn is_patient(&self) -> bool {
        self.lost_after.as_secs() > LOST_AFTER_S_DEFAULT
    }

    /// The settings for a forwarder that has left the configuration, and only has connections to finish.
    pub(crate) const fn removed(service: ServiceName, listen: SocketAddr) -> Self {
        Self {
            service,
            listen,
            grace: Duration::ZERO,
            connections_max: 0,
            lost_after: Duration::from_secs(30),
            is_sticky: false,
        }
    }
}

impl ForwardFile {
    /// Where clients connect; `None` if `listen` is malformed.
    #[doc(hidden)]
    pub fn address(&self) -> Option<SocketAddr> {
        let port = self.listen.strip_prefix("localhost:").unwrap_or(&self.listen);
        let on_loopback = port.parse::<u16>().map(|port| (Ipv4Addr::LOCALHOST, port).into());
        let address = on_loopback.or_else(|_| self.listen.parse());
        address.ok().filter(|at: &SocketAddr| at.port() != 0)
    }
}

/// Validates one table. `before` are the earlier tables. `complain` gets the key, the reason and the remedy of each
/// problem, and the result is valid only if it was not called.
pub fn validate(
    file: ForwardFile,
    before: &[Forward],
    complain: &mut dyn FnMut(&str, String, &str),
) -> Option<Forward> {
    let service = file.service.parse::<ServiceName>();
    if let Err(why) = &service {
        let reason = format!("{:?} {why}", file.service);
        complain("service", reason, "name one of `pilothouse cluster services`");
    }
    let listen = file.address();
    if listen.is_none() {
        let reason = format!("{:?} is not ADDRESS:PORT", file.listen);
        complain("listen", reason, "write it as in \"127.0.0.1:6443\"");
    } else if before.iter().any(|other| Some(other.listen) == listen) {
        let reason = format!("{} is used twice", file.listen);
        complain("listen", reason, "give each forwarder its own port");
    }
    let grace_s = file.grace_s.unwrap_or(GRACE_S_DEFAULT);
    if grace_s > GRACE_S_MAX {
        complain("grace_s", format!("is {grace_s}"), "choose 0 to 86400");
    }
    let connections_max = file.connections_max.unwrap_or(CONNECTIONS_DEFAULT);
    if !(1..=CONNECTIONS_MAX).contains(&connections_max) {
        complain(
            "connections_max",
            format!("is {connections_max}"),
            "choose 1 to 1000000",
        );
    }
    let lost_after_s = file.lost_after_s.unwrap_or(LOST_AFTER_S_DEFAULT);
    if !LOST_AFTER_S.contains(&lost_after_s) {
        complain("lost_after_s", format!("is {lost_after_s}"), "choose 5 to 3600");
    }
    if !matches!(file.balance.as_deref(), None | Some("round_robin" | "sticky")) {
        complain(
            "balance",
            "has an unknown value".to_owned(),
            "choose \"round_robin\" or \"sticky\"",
        );
    }
    Some(Forward {
        service: service.ok()?,
        listen: listen?,
        grace: Duration::from_secs(grace_s),
        connections_max,
        lost_after: Duration::from_secs(lost_after_s),
        is_sticky: file.balance.as_deref() == Some("sticky"),
    })
}
