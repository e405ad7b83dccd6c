//! An operator's request about definitions: parsed, described for the audit trail, and applied. Pure.

use std::fmt::Display;
use std::str::FromStr;

use crate::config::stored_checks;
use crate::events::audit::Action;
use crate::services::overview::Overview;
use pilothouse_domain::services::definitions::{Definition, Definitions, StoredCheck};
use pilothouse_domain::services::{ADDRESSES_PER_CONTROLLER_MAX, Address, InvalidService, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{DefineServiceRequest, SetService};
use pilothouse_raft::codec::definitions::decode_check;
use pilothouse_rpc::errors::AdminError;

const HELP: &str = "see `pilothouse help services`";
const SHOWN: &str = "`pilothouse cluster services` shows the services and their addresses";
/// Longest part of a request that a message repeats.
const SHOWN_CHARS_MAX: usize = 120;

#[derive(Clone)]
pub(crate) struct Request {
    pub(super) edit: Edit,
    pub(super) dry_run: bool,
    pub(super) accepts_risk: bool,
}

#[derive(Clone)]
pub(super) enum Edit {
    Read,
    Set(ServiceName, Box<Given>),
    Unset(ServiceName),
    Drain(Address),
    Undrain(Address),
}

/// The parts of a definition that `set` replaces.
#[derive(Clone)]
pub(super) struct Given {
    addresses: Vec<Address>,
    check: Option<StoredCheck>,
    no_check: bool,
    primary: Option<bool>,
}

pub(super) fn invalid(reason: String, hint: &'static str) -> AdminError {
    AdminError::InvalidDefinition { reason, hint }
}

pub(super) fn too_large(excess: impl Display) -> AdminError {
    invalid(
        format!("all stored services, with those of one controller's file, would have {excess}"),
        "give fewer addresses, unset another service, or define this one in the controllers' files",
    )
}

/// A query may hold a token.
pub(super) fn without_query(url: &str) -> String {
    url.split_once('?')
        .map_or_else(|| url.to_owned(), |(before, _)| format!("{before}?(hidden)"))
}

fn parse<T: FromStr<Err = InvalidService>>(text: &str) -> Result<T, AdminError> {
    text.parse()
        .map_err(|why| invalid(format!("{:?} {why}", excerpt(text, SHOWN_CHARS_MAX)), HELP))
}

fn parse_set(set: SetService) -> Result<Edit, AdminError> {
    let name = parse(&set.name)?;
    if set.addresses.len() > ADDRESSES_PER_CONTROLLER_MAX {
        return Err(too_large(format!(
            "at least {} addresses, and the limit is {ADDRESSES_PER_CONTROLLER_MAX}",
            set.addresses.len()
        )));
    }
    let mut addresses = Vec::new();
    for text in &set.addresses {
        let address: Address = parse(text)?;
        if addresses.contains(&address) {
            return Err(invalid(format!("{address} is given twice"), "remove one"));
        }
        addresses.push(address);
    }
    let check = set.check.map(decode_check);
    if let Some(check) = &check {
        stored_checks::validate(&name, check).map_err(|reason| invalid(reason, HELP))?;
    }
    Ok(Edit::Set(
        name,
        Box::new(Given {
            addresses,
            check,
            no_check: set.no_check,
            primary: set.primary,
        }),
    ))
}

impl Request {
    pub(crate) fn parse(wire: DefineServiceRequest) -> Result<Self, AdminError> {
        let edit = match wire.change {
            None => Edit::Read,
            Some(Change::Set(set)) => parse_set(set)?,
            Some(Change::Unset(name)) => Edit::Unset(parse(&name)?),
            Some(Change::Drain(address)) => Edit::Drain(parse(&address)?),
            Some(Change::Undrain(address)) => Edit::Undrain(parse(&address)?),
        };
        Ok(Self {
            edit,
            dry_run: wire.dry_run,
            accepts_risk: wire.accept_risk,
        })
    }

    /// The entry for the audit trail; `None` if it only reads.
    pub(crate) fn action(&self) -> Option<Action> {
        let action = match &self.edit {
            Edit::Read => return None,
            Edit::Set(name, given) => Action::new(
                "set_service",
                format!("service {name}"),
                format!("set the service {name} {}", given.words()),
            ),
            Edit::Unset(name) => Action::new(
                "unset_service",
                format!("service {name}"),
                format!("unset the service {name}"),
            ),
            Edit::Drain(address) => Action::new("drain_address", address, format!("drain {address}")),
            Edit::Undrain(address) => Action::new("undrain_address", address, format!("undrain {address}")),
        };
        (!self.dry_run).then_some(action)
    }
}

impl Given {
    fn words(&self) -> String {
        let mut words: Vec<_> = self.addresses.iter().map(Address::to_string).collect();
        words.extend(
            self.check
                .as_ref()
                .map(|check| format!("--check {}", excerpt(&without_query(&check.url), SHOWN_CHARS_MAX))),
        );
        words.extend(self.no_check.then(|| "--no-check".to_owned()));
        words.extend(
            self.primary
                .map(|primary| if primary { "--primary" } else { "--no-primary" }.to_owned()),
        );
        words.join(" ")
    }

    fn over(self, before: Definition) -> Definition {
        Definition {
            addresses: if self.addresses.is_empty() {
                before.addresses
            } else {
                self.addresses
            },
            check: self.check.or(before.check).filter(|_| !self.no_check),
            primary: self.primary.unwrap_or(before.primary),
        }
    }
}

impl Edit {
    /// The definitions afterwards.
    pub(super) fn apply(
        &self,
        before: &Definitions,
        overview: &Overview,
        now_ms: u64,
    ) -> Result<Definitions, AdminError> {
        let mut next = before.clone();
        match self {
            Self::Read => {}
            Self::Set(name, given) => {
                let current = before
                    .services
                    .get(name)
                    .cloned()
                    .unwrap_or_else(|| overview.of_files(name));
                if current.addresses.is_empty() && given.addresses.is_empty() {
                    return Err(invalid(
                        format!("there is no service {name}, and a new one needs addresses"),
                        SHOWN,
                    ));
                }
                next = before.with(name, Some(given.clone().over(current)));
            }
            Self::Unset(name) => next = before.with(name, None),
            Self::Drain(address) => {
                require_definitions(address, before, overview)?;
                next.drained.entry(address.clone()).or_insert(now_ms);
            }
            Self::Undrain(address) if before.has_address(address) => drop(next.drained.remove(address)),
            Self::Undrain(address) => require_definitions(address, before, overview)?,
        }
        match next
            .services
            .iter()
            .find(|(_, definition)| next.listed(definition).is_empty())
        {
            Some((name, _)) => Err(invalid(
                format!("the service {name} would have no address in service"),
                "give it an address or undrain one; `pilothouse cluster services retire` ends a service",
            )),
            None => Ok(next),
        }
    }
}

/// A drain covers every service with the address, so each needs a definition.
fn require_definitions(address: &Address, all: &Definitions, overview: &Overview) -> Result<(), AdminError> {
    for name in overview
        .services
        .iter()
        .map(|service| &service.name)
        .filter(|name| !all.services.contains_key(name))
    {
        let addresses = overview.of_files(name).addresses;
        if addresses.contains(address) {
            let addresses: Vec<_> = addresses.iter().map(Address::to_string).collect();
            let reason = format!(
                "the service {name} comes from files; first run `pilothouse cluster services set {name} {}`",
                addresses.join(" ")
            );
            return Err(invalid(reason, "that changes nothing for clients"));
        }
    }
    all.has_address(address)
        .then_some(())
        .ok_or_else(|| invalid(format!("no service has the address {address}"), SHOWN))
}
