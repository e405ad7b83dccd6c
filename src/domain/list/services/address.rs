//! Names and addresses of services. Their characters mean nothing to a shell or in a configuration file.
//!
//! The cluster files the addresses of all services under its controllers. The services "of a controller" are those in
//! that controller's record in the membership, and the limits here apply to each record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::identity::endpoint::{Endpoint, InvalidEndpoint};
use crate::identity::ids::NAME_BYTES_MAX;

/// Most services of one controller.
pub const SERVICES_PER_CONTROLLER_MAX: usize = 16;
/// Most addresses of all services of one controller.
pub const ADDRESSES_PER_CONTROLLER_MAX: usize = 32;
/// The most bytes in the names and addresses of one controller, so that the services of 64 controllers fit into a list.
pub const SERVICE_BYTES_PER_CONTROLLER_MAX: usize = 2 * 1024;

/// Why a name, an address or the services of a controller are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidService {
    /// The name is malformed.
    #[error("is not a service name: use a letter of a-z, then up to 62 of a-z 0-9 _ -")]
    Name,
    /// The address has a scheme or a path, or lacks the host or the port.
    #[error("is not HOST:PORT with a port from 1 to 65535")]
    Form,
    /// The host of the address is malformed.
    #[error(transparent)]
    Host(InvalidEndpoint),
    /// The services of a controller exceed a limit.
    #[error(
        "exceeds a limit: {SERVICES_PER_CONTROLLER_MAX} services with {ADDRESSES_PER_CONTROLLER_MAX} addresses and \
         {SERVICE_BYTES_PER_CONTROLLER_MAX} bytes in all"
    )]
    TooLarge,
}

/// The limit that some services exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{count} {what}, and the limit is {limit}")]
pub struct Excess {
    what: &'static str,
    count: usize,
    limit: usize,
}

impl Excess {
    /// # Errors
    /// The first limit of one controller's record that these services exceed.
    pub fn check(services: &BTreeMap<ServiceName, Vec<Address>>) -> Result<(), Self> {
        let addresses: Vec<_> = services.values().flatten().collect();
        let name_bytes: usize = services.keys().map(|name| name.0.len()).sum();
        let address_bytes: usize = addresses.iter().map(|address| address.to_string().len()).sum();
        for (what, count, limit) in [
            ("services", services.len(), SERVICES_PER_CONTROLLER_MAX),
            ("addresses", addresses.len(), ADDRESSES_PER_CONTROLLER_MAX),
            (
                "bytes of names and addresses",
                name_bytes + address_bytes,
                SERVICE_BYTES_PER_CONTROLLER_MAX,
            ),
        ] {
            if count > limit {
                return Err(Self { what, count, limit });
            }
        }
        Ok(())
    }
}

/// The name of a service: `[a-z][a-z0-9_-]{0,62}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ServiceName(String);

impl ServiceName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ServiceName {
    type Err = InvalidService;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let begins_with_letter = text.starts_with(|first: char| first.is_ascii_lowercase());
        let has_valid_bytes = text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'));
        if begins_with_letter && has_valid_bytes && text.len() <= NAME_BYTES_MAX {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidService::Name)
        }
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where an application accepts TCP connections: `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(Endpoint);

impl Address {
    /// Its host and port. The scheme has no meaning.
    pub const fn endpoint(&self) -> &Endpoint {
        &self.0
    }
}

impl FromStr for Address {
    type Err = InvalidService;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match format!("http://{text}").parse::<Endpoint>() {
            Ok(endpoint) => Ok(Self(endpoint)),
            Err(InvalidEndpoint::NoHost | InvalidEndpoint::Port) => Err(InvalidService::Form),
            Err(_) if text.contains('/') => Err(InvalidService::Form),
            Err(why) => Err(InvalidService::Host(why)),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.authority())
    }
}

impl Serialize for Address {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The services of one controller, within the limits. Each has at least one address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ServiceAddresses(BTreeMap<ServiceName, Vec<Address>>);

impl ServiceAddresses {
    /// Leaves out services without addresses.
    ///
    /// # Errors
    /// [`InvalidService::TooLarge`] if the others exceed a limit.
    pub fn new(mut services: BTreeMap<ServiceName, Vec<Address>>) -> Result<Self, InvalidService> {
        services.retain(|_, addresses| !addresses.is_empty());
        Excess::check(&services).map_err(|_| InvalidService::TooLarge)?;
        Ok(Self(services))
    }

    /// Parses received names and addresses. It never fails, because bad services must not cost a router its list.
    /// Malformed names and addresses are left out. If the services exceed a limit, all are left out.
    pub fn lenient<'a>(services: impl IntoIterator<Item = (&'a str, &'a [String])>) -> Self {
        let mut parsed = BTreeMap::new();
        for (name, addresses) in services {
            let Ok(name) = name.parse() else { continue };
            parsed.insert(
                name,
                addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            );
        }
        Self::new(parsed).unwrap_or_default()
    }

    /// The services, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&ServiceName, &[Address])> {
        self.0.iter().map(|(name, addresses)| (name, addresses.as_slice()))
    }

    /// The names with their addresses as text, ordered by name.
    pub fn texts(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        self.iter()
            .map(|(name, addresses)| (name.to_string(), addresses.iter().map(Address::to_string).collect()))
    }

    /// Whether the controller has no service.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn without(&self, names: &BTreeSet<ServiceName>) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|name, _| !names.contains(name));
        rest
    }

    /// Adds a service of `other`; `None` if there is no room.
    pub(super) fn with_service_of(mut self, other: &Self, name: &ServiceName) -> Option<Self> {
        self.0.insert(name.clone(), other.0.get(name)?.clone());
        Self::new(self.0).ok()
    }
}
