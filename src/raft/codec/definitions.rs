//! Converts the definitions of services to and from their messages. The log, snapshots and the admin API all use these
//! messages.
//!
//! A definition has the servers and the health check of one service. `drained` has the servers that are out of service
//! for maintenance, each with the start of its drain in milliseconds since 1970.

use super::CodecError;
use pilothouse_domain::services::definitions::{Definition, Definitions, StoredCheck};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin as wire;

pub fn encode(definitions: &Definitions) -> wire::Definitions {
    wire::Definitions {
        services: definitions
            .services
            .iter()
            .map(|(name, definition)| encode_service(name, definition))
            .collect(),
        drained: definitions
            .drained
            .iter()
            .map(|(address, since_ms)| (address.to_string(), *since_ms))
            .collect(),
    }
}

pub(super) fn decode(definitions: wire::Definitions) -> Result<Definitions, CodecError> {
    let drained = definitions
        .drained
        .iter()
        .map(|(address, since_ms)| Ok((decode_address(address)?, *since_ms)));
    Ok(Definitions {
        drained: drained.collect::<Result<_, CodecError>>()?,
        services: definitions
            .services
            .into_iter()
            .map(decode_service)
            .collect::<Result<_, _>>()?,
    })
}

pub fn encode_service(name: &ServiceName, definition: &Definition) -> wire::Definition {
    wire::Definition {
        name: name.to_string(),
        addresses: definition.addresses.iter().map(Address::to_string).collect(),
        check: definition.check.clone().map(encode_check),
        primary: definition.primary,
        backups: definition.backups.iter().map(Address::to_string).collect(),
        failback: definition.failback,
    }
}

pub fn decode_service(wire: wire::Definition) -> Result<(ServiceName, Definition), CodecError> {
    let name = wire
        .name
        .parse()
        .map_err(|why| CodecError::invalid("a service's name", why))?;
    let definition = Definition {
        addresses: decode_addresses(&wire.addresses)?,
        check: wire.check.map(decode_check),
        primary: wire.primary,
        backups: decode_addresses(&wire.backups)?,
        failback: wire.failback,
    };
    Ok((name, definition))
}

pub fn encode_check(check: StoredCheck) -> wire::StoredCheck {
    wire::StoredCheck {
        url: check.url,
        liveness_url: check.liveness_url,
        server_name: check.server_name,
        ca: check.ca,
        insecure: check.insecure,
        interval_s: check.interval_s,
        timeout_s: check.timeout_s,
        resets: check.resets,
    }
}

pub fn decode_check(check: wire::StoredCheck) -> StoredCheck {
    StoredCheck {
        url: check.url,
        liveness_url: check.liveness_url,
        server_name: check.server_name,
        ca: check.ca,
        insecure: check.insecure,
        interval_s: check.interval_s,
        timeout_s: check.timeout_s,
        resets: check.resets,
    }
}

fn decode_addresses<C: FromIterator<Address>>(texts: &[String]) -> Result<C, CodecError> {
    texts.iter().map(|text| decode_address(text)).collect()
}

fn decode_address(text: &str) -> Result<Address, CodecError> {
    text.parse()
        .map_err(|why| CodecError::invalid("a service's address", why))
}
