//! An operator's request to change a stored service. This file parses the request, describes it for the audit trail,
//! and applies it to the definitions. It does no I/O.
//!
//! A service without a definition comes from the controllers' configuration files, and the `Overview` knows its
//! servers.
//!
//! Terms: definition in `controller/admin/definitions/mod.rs`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use crate::events::audit::Action;
use pilothouse_balancer_checks::config::stored_checks;
use pilothouse_balancer_checks::overview::Overview;
use pilothouse_balancer_rules::readiness::ReadinessPolicy;
use pilothouse_domain::services::definitions::{Definition, Definitions, StoredCheck};
use pilothouse_domain::services::{ADDRESSES_PER_CONTROLLER_MAX, Address, InvalidService, ServiceName};
use pilothouse_domain::text::{excerpt, shell_word};
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{DefineServiceRequest, Recheck, SetService};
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
    /// Whether the operator wants the change even if it may take a working service down.
    pub(super) accepts_risk: bool,
    /// Set when a command checks a drain again that is already in effect. The review then judges it as if the server
    /// were still in service.
    pub(super) recheck: Option<Recheck>,
    /// With `Undrain`, asks whether the server is ready for this purpose; `None` if the request names no known purpose.
    pub(super) ready_for: Option<ReadinessPolicy>,
}

#[derive(Clone)]
pub(super) enum Edit {
    Set(ServiceName, Box<Given>),
    Unset(ServiceName),
    Drain(Address),
    Undrain(Address),
}

/// The parts of a definition that `set` replaces. A part that is empty or `None` keeps its current value. `no_check`
/// removes the stored check, and `no_backup` makes the stored backups regular servers.
#[derive(Clone, Default)]
pub(super) struct Given {
    addresses: Vec<Address>,
    check: Option<StoredCheck>,
    no_check: bool,
    primary: Option<bool>,
    /// The addresses from which the caller has computed its new addresses. It is empty if the caller replaces all
    /// addresses.
    based_on: Vec<Address>,
    /// The servers that become the primary only when the regular servers cannot. They are added to the addresses.
    backups: Vec<Address>,
    no_backup: bool,
    failback: Option<bool>,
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

/// Hides the query of a URL, which may hold a token.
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
    let count = set.addresses.len().max(set.backups.len()).max(set.based_on.len());
    if count > ADDRESSES_PER_CONTROLLER_MAX {
        return Err(too_large(format!(
            "at least {count} addresses, and the limit is {ADDRESSES_PER_CONTROLLER_MAX}"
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
            backups: set.backups.iter().map(|text| parse(text)).collect::<Result<_, _>>()?,
            no_backup: set.no_backup,
            failback: set.failback,
            based_on: set.based_on.iter().map(|text| parse(text)).collect::<Result<_, _>>()?,
        }),
    ))
}

impl Request {
    /// Returns `None` if the request only reads.
    pub(crate) fn parse(wire: DefineServiceRequest) -> Result<Option<Self>, AdminError> {
        let edit = match wire.change {
            None => return Ok(None),
            Some(Change::Set(set)) => parse_set(set)?,
            Some(Change::Unset(name)) => Edit::Unset(parse(&name)?),
            Some(Change::Drain(address)) => Edit::Drain(parse(&address)?),
            Some(Change::Undrain(address)) => Edit::Undrain(parse(&address)?),
        };
        Ok(Some(Self {
            edit,
            dry_run: wire.dry_run,
            accepts_risk: wire.accept_risk,
            recheck: wire.recheck,
            ready_for: wire.ready_for.parse().ok(),
        }))
    }

    /// The entry for the audit trail; `None` for a dry run.
    pub(crate) fn action(&self) -> Option<Action> {
        let action = match &self.edit {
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
    /// The request as the arguments of the command that would make it.
    fn words(&self) -> String {
        let mut words: Vec<_> = self.addresses.iter().map(Address::to_string).collect();
        if let Some(check) = &self.check {
            words.push(format!(
                "--check {}",
                excerpt(&without_query(&check.url), SHOWN_CHARS_MAX)
            ));
        }
        if self.no_check {
            words.push("--no-check".to_owned());
        }
        match self.primary {
            Some(true) => words.push("--primary".to_owned()),
            Some(false) => words.push("--no-primary".to_owned()),
            None => {}
        }
        words.extend(self.backups.iter().map(|address| format!("--backup {address}")));
        if self.no_backup {
            words.push("--no-backup".to_owned());
        }
        match self.failback {
            Some(true) => words.push("--failback".to_owned()),
            Some(false) => words.push("--no-failback".to_owned()),
            None => {}
        }
        words.join(" ")
    }

    /// Returns the new addresses. With `based_on`, only the caller's additions and removals are applied, so that a
    /// concurrent change of the `stored` addresses is kept.
    fn merge_addresses(&self, mut stored: Vec<Address>) -> Vec<Address> {
        if self.based_on.is_empty() && !self.addresses.is_empty() {
            return self.addresses.clone();
        }
        stored.retain(|address| self.addresses.contains(address) || !self.based_on.contains(address));
        for added in self.addresses.iter().filter(|address| !self.based_on.contains(address)) {
            if !stored.contains(added) {
                stored.push(added.clone());
            }
        }
        stored
    }

    fn apply_to(self, before: Definition) -> Result<Definition, AdminError> {
        let primary = self.primary.unwrap_or(before.primary);
        let mut addresses = self.merge_addresses(before.addresses);
        // Given backups replace the stored ones, but with `based_on` they are added to them.
        let replaces_backups = self.no_backup || !primary || (!self.backups.is_empty() && self.based_on.is_empty());
        let mut backups = if replaces_backups {
            BTreeSet::new()
        } else {
            before.backups
        };
        backups.retain(|backup| addresses.contains(backup));
        for backup in self.backups {
            if !addresses.contains(&backup) {
                addresses.push(backup.clone());
            }
            backups.insert(backup);
        }
        if !backups.is_empty() && !primary {
            return Err(invalid(
                "only a service with a primary can have a backup".to_owned(),
                "add --primary",
            ));
        }
        if !backups.is_empty() && backups.len() == addresses.len() {
            return Err(invalid(
                "all servers would be backups".to_owned(),
                "give a regular server too, or add --no-backup",
            ));
        }
        if self.failback == Some(true) && backups.is_empty() {
            return Err(invalid(
                "only a service with a backup can have failback".to_owned(),
                "add --backup ADDRESS",
            ));
        }
        Ok(Definition {
            failback: self.failback.unwrap_or(before.failback) && !backups.is_empty(),
            addresses,
            check: if self.no_check {
                None
            } else {
                self.check.or(before.check)
            },
            primary,
            backups,
        })
    }
}

impl Edit {
    /// The service that this edit defines, if `before` has no definition of it. The caller lifts its retirement.
    pub(super) fn created(&self, before: &Definitions) -> Option<&ServiceName> {
        match self {
            Self::Set(name, _) if !before.services.contains_key(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the definitions after this edit. `now_ms` is stored as the start of a new drain.
    pub(super) fn apply(
        &self,
        before: &Definitions,
        overview: &Overview,
        now_ms: u64,
    ) -> Result<Definitions, AdminError> {
        let mut next = before.clone();
        match self {
            Self::Set(name, given) => {
                // A first definition starts from what the controllers' files say about the service.
                let mut current = before.services.get(name).cloned().unwrap_or_else(|| Definition {
                    primary: overview.with_primary.contains(name.as_str()),
                    ..overview.of_files(name)
                });
                if current.addresses.is_empty() && given.addresses.is_empty() {
                    return Err(invalid(
                        format!("there is no service {name}, and a new one needs addresses"),
                        SHOWN,
                    ));
                }
                // A stored check hides the check in the files, and so its key `primary`.
                let stores_check = !given.no_check && (given.check.is_some() || current.check.is_some());
                if let Some(controller) = overview.primary_in_file.get(name).filter(|_| !stores_check) {
                    if given.primary == Some(false) {
                        return Err(invalid(
                            format!(
                                "the check of {name} in the configuration of controller {controller} has `primary = true`"
                            ),
                            "first delete that key on each controller and reload it, or add --check to store another check; a \
 service in use also needs --accept-risk strand-routers",
                        ));
                    }
                    current.primary = true;
                }
                next = before.with(name, Some(given.clone().apply_to(current)?));
            }
            Self::Unset(name) => next = before.with(name, None),
            Self::Drain(address) => {
                require_definitions(address, before, overview)?;
                next.drained.entry(address.clone()).or_insert(now_ms);
            }
            Self::Undrain(address) if before.has_address(address) => {
                next.drained.remove(address);
            }
            // No definition has this address, so the call fails with the fitting explanation.
            Self::Undrain(address) => require_definitions(address, before, overview)?,
        }
        match next
            .services
            .iter()
            .find(|(_, definition)| next.listed(definition).is_empty())
        {
            Some((name, _)) => Err(invalid(
                format!("the service {name} would have no address in service"),
                "give it an address or undrain one; `pilothouse cluster services remove` ends a service",
            )),
            None => Ok(next),
        }
    }
}

/// A drain covers every service that has the address, so each of those services needs a stored definition.
fn require_definitions(address: &Address, definitions: &Definitions, overview: &Overview) -> Result<(), AdminError> {
    for name in overview
        .services
        .iter()
        .map(|service| &service.name)
        .filter(|name| !definitions.services.contains_key(name))
    {
        let addresses = overview.of_files(name).addresses;
        if addresses.contains(address) {
            let addresses: Vec<_> = addresses.iter().map(shell_word).collect();
            let reason = format!(
                "the service {name} comes from files; first run `pilothouse cluster services set {name} {}`",
                addresses.join(" ")
            );
            return Err(invalid(reason, "that changes nothing for clients"));
        }
    }
    if !definitions.has_address(address) {
        return Err(invalid(format!("no service has the address {address}"), SHOWN));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_was_read_earlier_keeps_the_changes_of_others() {
        let list = |hosts: &str| Vec::from_iter(hosts.chars().map(|host| format!("{host}:1").parse().unwrap()));
        for (read, given, stored, expected) in [
            ("abc", "abcd", "abce", "abced"),
            ("abcd", "bcd", "acde", "cde"),
            ("", "ab", "c", "ab"),
        ] {
            let set = Given {
                addresses: list(given),
                based_on: list(read),
                ..Given::default()
            };
            assert_eq!(set.merge_addresses(list(stored)), list(expected));
        }
    }
}
