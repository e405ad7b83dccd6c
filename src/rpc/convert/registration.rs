//! Converts the registrations of routers, and the responses to them.
//!
//! The *effect* of a registration says whether the stored record is new, updated or unchanged.
//!
//! Terms: register in `guide/concepts.md`.

use super::InvalidRequest;
use crate::list_codec::{public_key_from_wire, public_key_to_wire};
use pilothouse_domain::command::{Registration, RegistrationEffect};
use pilothouse_domain::controller_list::{KEY_BYTES_MAX, KEYS_PER_CONTROLLER_MAX};
use pilothouse_domain::ids::{BootId, ClusterId, RouterId};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_proto::router as wire;
use pilothouse_proto::router::register_response::Effect;

/// Validates a router's registration. Limits of the cluster are checked when the log entry is applied.
pub fn from_wire(request: wire::RegisterRequest) -> Result<Registration, InvalidRequest> {
    let boot = BootId::from_slice(&request.boot_id).ok_or(InvalidRequest::BootId {
        length: request.boot_id.len(),
    })?;
    if request.sequence == 0 {
        return Err(InvalidRequest::Sequence);
    }
    if request.keys.len() > KEYS_PER_CONTROLLER_MAX || request.keys.iter().any(|key| key.value.len() > KEY_BYTES_MAX) {
        return Err(InvalidRequest::Keys);
    }
    Ok(Registration {
        router: RouterId::new(request.router_id)?,
        boot,
        sequence: request.sequence,
        software_version: request.software_version,
        protocols: protocols(request.protocol_min, request.protocol_max)?,
        labels: request.labels.into(),
        keys: request.keys.into_iter().map(public_key_from_wire).collect(),
    })
}

/// Creates the message that forwards a registration to another controller.
pub fn to_wire(registration: &Registration) -> wire::RegisterRequest {
    wire::RegisterRequest {
        router_id: registration.router.to_string(),
        software_version: registration.software_version.clone(),
        boot_id: registration.boot.to_bytes().to_vec(),
        sequence: registration.sequence,
        protocol_min: registration.protocols.min().get(),
        protocol_max: registration.protocols.max().get(),
        labels: (&registration.labels).into(),
        keys: registration.keys.iter().map(public_key_to_wire).collect(),
    }
}

/// Creates the response to a router.
pub fn answer(registered: RegistrationEffect, cluster: ClusterId) -> wire::RegisterResponse {
    wire::RegisterResponse {
        effect: effect(registered).into(),
        cluster_id: cluster.to_bytes().to_vec(),
    }
}

/// The effect of a registration as a message states it.
pub const fn effect(registered: RegistrationEffect) -> Effect {
    match registered {
        RegistrationEffect::New => Effect::New,
        RegistrationEffect::Updated => Effect::Updated,
        RegistrationEffect::Unchanged => Effect::Unchanged,
    }
}

/// `None` if the message states no effect.
pub const fn effect_from_wire(effect: Effect) -> Option<RegistrationEffect> {
    match effect {
        Effect::New => Some(RegistrationEffect::New),
        Effect::Updated => Some(RegistrationEffect::Updated),
        Effect::Unchanged => Some(RegistrationEffect::Unchanged),
        Effect::Unspecified => None,
    }
}

/// The effect of a forwarded registration, and the id of the cluster; `None` if the response lacks either.
pub fn answer_from_wire(answer: &wire::RegisterResponse) -> Option<(RegistrationEffect, ClusterId)> {
    Some((
        effect_from_wire(answer.effect())?,
        ClusterId::from_slice(&answer.cluster_id)?,
    ))
}

/// Converts a range of protocol versions. A router that states two zeros is older than these fields.
///
/// # Errors
/// Returns [`InvalidRequest::Protocols`] if the oldest version is newer than the newest one.
pub fn protocols(min: u32, max: u32) -> Result<ProtocolRange, InvalidRequest> {
    ProtocolRange::from_wire(min, max).ok_or(InvalidRequest::Protocols { min, max })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> wire::RegisterRequest {
        wire::RegisterRequest {
            router_id: "edge-1".into(),
            software_version: "0.1.0".into(),
            boot_id: vec![7; 16],
            sequence: 1,
            protocol_min: 1,
            protocol_max: 2,
            labels: [("site".to_owned(), "oslo".to_owned())].into(),
            keys: vec![wire::PublicKey {
                scheme: 1,
                value: vec![1, 2, 3],
            }],
        }
    }

    #[test]
    fn registration_round_trips() {
        let registration = from_wire(request()).unwrap();
        assert_eq!(to_wire(&registration), request());
        assert_eq!(from_wire(to_wire(&registration)), Ok(registration));
    }

    #[test]
    fn invalid_registration_is_rejected_with_a_reason() {
        let with = |change: fn(&mut wire::RegisterRequest)| {
            let mut request = request();
            change(&mut request);
            from_wire(request).unwrap_err().to_string()
        };
        assert!(with(|r| r.router_id.clear()).contains("router id is empty"));
        assert!(with(|r| r.router_id = "x".repeat(10_000)).contains("10000 bytes"));
        assert!(with(|r| r.router_id = "a b".into()).contains("' '"));
        assert!(with(|r| r.boot_id.clear()).contains("16 random bytes"));
        assert!(with(|r| r.sequence = 0).contains("from 1"));
        assert!(with(|r| r.protocol_min = 3).contains("3 to 2"));
        assert!(with(|r| r.keys[0].value = vec![0; KEY_BYTES_MAX + 1]).contains("public keys"));
        assert!(with(|r| r.keys = vec![wire::PublicKey::default(); 5]).contains("public keys"));
    }

    #[test]
    fn registration_without_versions_uses_protocol_1() {
        let registration = from_wire(wire::RegisterRequest {
            protocol_min: 0,
            protocol_max: 0,
            ..request()
        })
        .unwrap();
        assert_eq!(registration.protocols, ProtocolRange::UNVERSIONED);
    }

    #[test]
    fn every_effect_of_a_registration_round_trips() {
        let cluster = ClusterId::from_u128(9);
        for registered in [
            RegistrationEffect::New,
            RegistrationEffect::Updated,
            RegistrationEffect::Unchanged,
        ] {
            assert_eq!(
                answer_from_wire(&answer(registered, cluster)),
                Some((registered, cluster))
            );
        }
        assert_eq!(answer_from_wire(&wire::RegisterResponse::default()), None);
    }
}
