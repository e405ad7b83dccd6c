//! Definitions of services: domain <-> messages, which the log, snapshots and operators share.

use super::CodecError;
use pilothouse_domain::services::definitions::{Definition, Definitions, StoredCheck};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin as wire;

pub fn encode(all: &Definitions) -> wire::Definitions {
    wire::Definitions {
        services: all
            .services
            .iter()
            .map(|(name, definition)| encode_service(name, definition))
            .collect(),
        drained: all
            .drained
            .iter()
            .map(|(address, since_ms)| (address.to_string(), *since_ms))
            .collect(),
    }
}

pub(super) fn decode(all: wire::Definitions) -> Result<Definitions, CodecError> {
    let drained = all
        .drained
        .iter()
        .map(|(address, since_ms)| Ok((decode_address(address)?, *since_ms)));
    Ok(Definitions {
        drained: drained.collect::<Result<_, CodecError>>()?,
        services: all.services.into_iter().map(decode_service).collect::<Result<_, _>>()?,
    })
}

pub fn encode_service(name: &ServiceName, definition: &Definition) -> wire::Definition {
    wire::Definition {
        name: name.to_string(),
        addresses: definition.addresses.iter().map(Address::to_string).collect(),
        check: definition.check.clone().map(encode_check),
        primary: definition.primary,
        backups: definition.backups.iter().map(Address::to_string).collect(),
    }
}

pub fn decode_service(wire: wire::Definition) -> Result<(ServiceName, Definition), CodecError> {
    let name = wire
        .name
        .parse()
        .map_err(|why| CodecError::invalid("a service's name")(&why))?;
    let definition = Definition {
        addresses: wire
            .addresses
            .iter()
            .map(|address| decode_address(address))
            .collect::<Result<_, _>>()?,
        check: wire.check.map(decode_check),
        primary: wire.primary,
        backups: wire
            .backups
            .iter()
            .map(|address| decode_address(address))
            .collect::<Result<_, _>>()?,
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

fn decode_address(text: &str) -> Result<Address, CodecError> {
    text.parse()
        .map_err(|why| CodecError::invalid("a service's address")(&why))
}
