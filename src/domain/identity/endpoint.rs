//! The address of a listener, such as a controller's port: `http://HOST:PORT` (plain text) or `https://HOST:PORT`.
//!
//! An [`Endpoint`] is always well-formed. That does not mean that anything listens there.
#![warn(missing_docs)]

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Longest host name in bytes, as in DNS.
pub const HOST_BYTES_MAX: usize = 255;

/// Whether connections to an endpoint use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    /// Plain text, written `http://`.
    Plain,
    /// TLS, written `https://`.
    Tls,
}

impl Scheme {
    /// The URL scheme without `://`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Plain => "http",
            Self::Tls => "https",
        }
    }
}

/// Whether a host name was written with a trailing dot, so that no search domain is appended when it is resolved. The
/// dot does not count when endpoints are compared, and is not part of their text.
#[derive(Debug, Clone, Copy, Default)]
struct Absolute(bool);

impl PartialEq for Absolute {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Absolute {}

impl PartialOrd for Absolute {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Absolute {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for Absolute {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The address of a listener, compared by its canonical text with the host in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    scheme: Scheme,
    host: String,
    port: NonZeroU16,
    absolute: Absolute,
}

/// Why a text is not a valid endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoint {
    /// The text starts with neither `http://` nor `https://`.
    #[error("does not start with http:// or https://: write it as https://HOST:PORT")]
    Scheme,
    /// The host is missing.
    #[error("has no host: write it as https://HOST:PORT")]
    NoHost,
    /// The host is longer than [`HOST_BYTES_MAX`].
    #[error("has a host of {length} bytes, the limit is {HOST_BYTES_MAX}")]
    HostTooLong {
        /// Length of the host, in bytes.
        length: usize,
    },
    /// The host contains a character that neither host names nor IP addresses use.
    #[error("has {character:?} in its host: use a DNS name, an IPv4 address, or an IPv6 address in brackets")]
    HostCharacter {
        /// The first disallowed character.
        character: char,
    },
    /// The host is an IPv6 address with a zone, which has a meaning on one host only.
    #[error("has a link-local address with a zone, which is not supported: use a global or unique local address")]
    Zone,
    /// The host is a wildcard address, which a server can listen on but a client cannot connect to.
    #[error("has a wildcard address as its host: use the address that clients connect to")]
    Wildcard,
    /// The host name has an empty part, or one that begins or ends with a hyphen.
    #[error("has {label:?} as a part of its host: each part begins and ends with a letter, a digit or an underscore")]
    HostLabel {
        /// The malformed part.
        label: String,
    },
    /// The host ends in a number but is not an IPv4 address.
    #[error("has {host:?} as its host, which is not an IPv4 address: write all four numbers")]
    NotAnAddress {
        /// The rejected host.
        host: String,
    },
    /// The port is missing, malformed, or not between 1 and 65535.
    #[error("has no port between 1 and 65535 at its end: write it as https://HOST:PORT")]
    Port,
}

impl Endpoint {
    /// Whether connections use TLS.
    pub const fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The DNS name, the IPv4 address, or the IPv6 address in brackets, in lower case.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The host if it is an IP address.
    pub fn address(&self) -> Option<IpAddr> {
        match self.host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(host) => host.parse::<std::net::Ipv6Addr>().ok().map(IpAddr::V6),
            None => self.host.parse::<std::net::Ipv4Addr>().ok().map(IpAddr::V4),
        }
    }

    /// The host name for the resolver, with the trailing dot if it was written with one.
    pub fn name_to_resolve(&self) -> String {
        let root = if self.absolute.0 { "." } else { "" };
        format!("{}{root}", self.host)
    }

    /// TCP port.
    pub const fn port(&self) -> u16 {
        self.port.get()
    }

    /// The same endpoint without TLS, to check whether anything listens there.
    #[must_use]
    pub fn plain(&self) -> Self {
        Self {
            scheme: Scheme::Plain,
            ..self.clone()
        }
    }

    /// Host and port. Two endpoints with the same host and port are the same listener, whatever their schemes.
    pub fn place(&self) -> (&str, u16) {
        (&self.host, self.port.get())
    }

    /// `HOST:PORT`, as in the HTTP `Host` header.
    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", self.scheme.as_str(), self.host, self.port)
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = if let Some(rest) = text.strip_prefix("http://") {
            (Scheme::Plain, rest)
        } else if let Some(rest) = text.strip_prefix("https://") {
            (Scheme::Tls, rest)
        } else {
            return Err(InvalidEndpoint::Scheme);
        };
        let (host, port) = rest.rsplit_once(':').ok_or(InvalidEndpoint::Port)?;
        let absolute = Absolute(host.ends_with('.'));
        let host = canonical_host(host)?;
        // `parse` alone would accept a plus sign.
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidEndpoint::Port);
        }
        let port = port.parse().map_err(|_| InvalidEndpoint::Port)?;
        Ok(Self {
            scheme,
            host,
            port,
            absolute,
        })
    }
}

impl TryFrom<String> for Endpoint {
    type Error = InvalidEndpoint;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.to_string()
    }
}

/// Returns the host in lower case, without a trailing dot, and with IPv6 addresses in their shortest form, so that each
/// address has only one text.
fn canonical_host(host: &str) -> Result<String, InvalidEndpoint> {
    if host.is_empty() {
        return Err(InvalidEndpoint::NoHost);
    }
    if host.len() > HOST_BYTES_MAX {
        return Err(InvalidEndpoint::HostTooLong { length: host.len() });
    }
    if let Some(address) = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        return match address.parse::<std::net::Ipv6Addr>() {
            Ok(address) if is_wildcard(address.to_canonical()) => Err(InvalidEndpoint::Wildcard),
            Ok(address) => Ok(format!("[{address}]")),
            Err(_) if address.contains('%') => Err(InvalidEndpoint::Zone),
            Err(_) => Err(InvalidEndpoint::HostCharacter { character: '[' }),
        };
    }
    match host
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-' | '_'))
    {
        Some(character) => Err(InvalidEndpoint::HostCharacter { character }),
        None => named_host(host.strip_suffix('.').unwrap_or(host)),
    }
}

/// Checks a DNS name or an IPv4 address.
fn named_host(host: &str) -> Result<String, InvalidEndpoint> {
    if let Ok(address) = host.parse::<std::net::Ipv4Addr>() {
        return if is_wildcard(address.into()) {
            Err(InvalidEndpoint::Wildcard)
        } else {
            Ok(address.to_string())
        };
    }
    let mut labels = host.split('.');
    if let Some(label) = labels.find(|label| label.is_empty() || label.starts_with('-') || label.ends_with('-')) {
        return Err(InvalidEndpoint::HostLabel {
            label: label.to_owned(),
        });
    }
    // Resolvers interpret `0` or `10.1` as addresses, but not all in the same way.
    let last = host.rsplit('.').next().unwrap_or(host);
    if last.bytes().all(|b| b.is_ascii_digit()) {
        return Err(InvalidEndpoint::NotAnAddress { host: host.to_owned() });
    }
    Ok(host.to_ascii_lowercase())
}

fn is_wildcard(address: IpAddr) -> bool {
    address.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_dot_is_kept_only_for_resolving() {
        let (absolute, relative): (Endpoint, Endpoint) = (
            "https://Ctl.test.:7002".parse().unwrap(),
            "https://ctl.test:7002".parse().unwrap(),
        );
        assert_eq!(
            (absolute.name_to_resolve(), relative.name_to_resolve()),
            ("ctl.test.".into(), "ctl.test".into())
        );
        assert_eq!(
            (absolute.host(), absolute.to_string()),
            ("ctl.test", relative.to_string())
        );
        assert_eq!(absolute, relative);
    }

    #[test]
    fn distinguishes_addresses_from_names() {
        let address = |text: &str| {
            text.parse::<Endpoint>()
                .unwrap()
                .address()
                .map(|address| address.to_string())
        };
        assert_eq!(address("http://10.0.0.1:1"), Some("10.0.0.1".into()));
        assert_eq!(address("http://[2001:DB8::1]:1"), Some("2001:db8::1".into()));
        assert_eq!(address("http://ctl.test:1"), None);
    }

    #[test]
    fn names_the_zone_of_a_link_local_address_as_the_problem() {
        assert_eq!(
            "https://[fe80::1%eth0]:1".parse::<Endpoint>(),
            Err(InvalidEndpoint::Zone)
        );
    }
}
