//! Converts commands to and from their stored form. A command is the content of an ordinary log entry: one change of
//! the replicated state, with the leader's time. `proto/store.proto` says what each change means. In that file, add new
//! field numbers and never change old ones.
//!
//! Terms: feature level in `guide/concepts.md`; announcement in `domain/replicated/state/builds.rs`.

use bytes::Bytes;
use prost::Message as _;

use super::membership::{decode_id, decode_incarnation, decode_keys, encode_keys};
use super::notes::{decode_notes, encode_notes};
use super::{CodecError, check_level, decode_router_id, definitions, invitation, token};
use crate::types::encoded_command::EncodedCommand;
use pilothouse_domain::command::{Change, Command, Registration};
use pilothouse_domain::controller_list::{ClusterIdentity, Epoch};
use pilothouse_domain::feature::{Announcement, FeatureLevel};
use pilothouse_domain::ids::{AdminId, BootId, ClusterId, RecoveryId};
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_domain::starts::Start;
use pilothouse_proto::store;

impl From<Command> for EncodedCommand {
    fn from(command: Command) -> Self {
        let bytes = encode(&command).encode_to_vec().into();
        Self {
            command: command.into(),
            bytes,
        }
    }
}

/// Decodes a command and keeps its encoding.
pub(super) fn decode_keeping_bytes(bytes: Bytes) -> Result<EncodedCommand, CodecError> {
    let command = decode(store::Command::decode(&*bytes)?)?.into();
    Ok(EncodedCommand { command, bytes })
}

pub(super) fn encode(command: &Command) -> store::Command {
    use store::command::Change as Wire;
    let change = match &command.change {
        Change::Found { identity, level } => Wire::Found(store::Found {
            identity: Some(encode_identity(identity)),
            level: level.get(),
        }),
        Change::Register(registrations) => Wire::Register(store::Register {
            registrations: registrations
                .iter()
                .map(|registration| encode_registration(registration))
                .collect(),
        }),
        Change::Forget(router) => Wire::Forget(store::Forget {
            router_id: router.to_string(),
        }),
        Change::Announce(announcement) => Wire::Announce(encode_announcement(announcement)),
        Change::Ban(router) => Wire::Ban(store::Ban {
            router_id: router.to_string(),
        }),
        Change::Allow(router) => Wire::Allow(store::Allow {
            router_id: router.to_string(),
        }),
        Change::CreateToken(token) => Wire::CreateToken(token::encode(token)),
        Change::RedeemToken(redemption) => Wire::RedeemToken(token::encode_redemption(redemption)),
        Change::Raise(level) => Wire::Raise(store::RaiseFeatureLevel { level: level.get() }),
        Change::ResetTime { time_ms } => Wire::ResetTime(store::ResetTime { time_ms: *time_ms }),
        Change::BanAdmin { admin, lift } => Wire::BanAdmin(store::BanAdmin {
            admin: admin.to_string(),
            lift: *lift,
        }),
        Change::Drain { controller, lift } => Wire::Drain(store::Drain {
            controller_id: controller.get(),
            lift: *lift,
        }),
        Change::RevokeToken(id) => Wire::RevokeToken(store::RevokeToken {
            id: id.to_bytes().into(),
        }),
        Change::Invite(id, invitation) => Wire::Invite(invitation::encode(id, invitation)),
        Change::Define(definitions) => Wire::Define(definitions::encode(definitions)),
        Change::MarkGone(routers) => Wire::MarkGone(store::MarkGone {
            routers: routers
                .iter()
                .map(|(id, since_ms)| (id.to_string(), *since_ms))
                .collect(),
        }),
        Change::NoteRouters(routers) => Wire::NoteRouters(store::NoteRouters {
            routers: routers
                .iter()
                .map(|(id, notes)| (id.to_string(), encode_notes(notes)))
                .collect(),
        }),
    };
    store::Command {
        time_ms: command.time_ms,
        change: Some(change),
    }
}

pub(super) fn decode(command: store::Command) -> Result<Command, CodecError> {
    use store::command::Change as Wire;
    let stored_change = command.change.ok_or(CodecError::Absent {
        what: "the command's change",
    })?;
    let change = match stored_change {
        Wire::Found(found) => {
            check_level(found.level)?;
            Change::Found {
                identity: decode_identity(found.identity.as_ref())?,
                level: decode_level(found.level)?,
            }
        }
        Wire::Register(batch) => {
            let registrations = batch
                .registrations
                .into_iter()
                .map(|registration| Ok(decode_registration(registration)?.into()));
            Change::Register(registrations.collect::<Result<_, CodecError>>()?)
        }
        Wire::Forget(forget) => Change::Forget(decode_router_id(forget.router_id)?),
        Wire::Announce(announcement) => Change::Announce(decode_announcement(announcement)?),
        Wire::Ban(ban) => Change::Ban(decode_router_id(ban.router_id)?),
        Wire::Allow(allow) => Change::Allow(decode_router_id(allow.router_id)?),
        Wire::CreateToken(token) => Change::CreateToken(token::decode(token)?),
        Wire::RedeemToken(redemption) => Change::RedeemToken(token::decode_redemption(redemption)?),
        Wire::Raise(raise) => {
            check_level(raise.level)?;
            Change::Raise(decode_level(raise.level)?)
        }
        Wire::ResetTime(store::ResetTime { time_ms }) => Change::ResetTime { time_ms },
        Wire::BanAdmin(store::BanAdmin { admin, lift }) => Change::BanAdmin {
            admin: decode_admin_id(admin)?,
            lift,
        },
        Wire::Drain(drain) => Change::Drain {
            controller: decode_id(drain.controller_id)?,
            lift: drain.lift,
        },
        Wire::RevokeToken(revoke) => Change::RevokeToken(token::decode_id(&revoke.id)?),
        Wire::Invite(stored) => {
            let (id, invitation) = invitation::decode(stored)?;
            Change::Invite(id, invitation.into())
        }
        Wire::Define(stored) => Change::Define(definitions::decode(stored)?.into()),
        Wire::MarkGone(store::MarkGone { routers }) => {
            let routers = routers
                .into_iter()
                .map(|(id, since_ms)| Ok((decode_router_id(id)?, since_ms)));
            Change::MarkGone(routers.collect::<Result<_, CodecError>>()?)
        }
        Wire::NoteRouters(store::NoteRouters { routers }) => {
            let routers = routers
                .into_iter()
                .map(|(id, notes)| Ok((decode_router_id(id)?, decode_notes(&notes))));
            Change::NoteRouters(routers.collect::<Result<_, CodecError>>()?)
        }
    };
    Ok(Command {
        time_ms: command.time_ms,
        change,
    })
}

pub(super) fn encode_identity(identity: &ClusterIdentity) -> store::Identity {
    store::Identity {
        cluster_id: identity.cluster.to_bytes().into(),
        epoch: identity.epoch.get(),
        recovery_id: identity.recovery.map_or_else(Vec::new, |id| id.to_bytes().into()),
    }
}

pub(super) fn decode_identity(identity: Option<&store::Identity>) -> Result<ClusterIdentity, CodecError> {
    let identity = identity.ok_or(CodecError::Absent {
        what: "the cluster's identity",
    })?;
    let recovery = match identity.recovery_id.as_slice() {
        [] => None,
        bytes => Some(RecoveryId::from_slice(bytes).ok_or(CodecError::Absent {
            what: "the recovery id",
        })?),
    };
    Ok(ClusterIdentity {
        cluster: ClusterId::from_slice(&identity.cluster_id).ok_or(CodecError::Absent { what: "the cluster id" })?,
        epoch: Epoch::new(identity.epoch).ok_or(CodecError::Absent { what: "the epoch" })?,
        recovery,
    })
}

/// Unlike `check_level`, this accepts a level that this build does not support, as a newer build may announce one.
pub(super) fn decode_level(level: u32) -> Result<FeatureLevel, CodecError> {
    FeatureLevel::new(level).ok_or(CodecError::Absent {
        what: "a feature level",
    })
}

pub(super) fn encode_registration(registration: &Registration) -> store::Registration {
    store::Registration {
        router_id: registration.router.to_string(),
        boot_id: registration.boot.to_bytes().into(),
        sequence: registration.sequence,
        software_version: registration.software_version.clone(),
        protocol_min: registration.protocols.min().get(),
        protocol_max: registration.protocols.max().get(),
        labels: (&registration.labels).into(),
        keys: encode_keys(&registration.keys),
    }
}

pub(super) fn decode_registration(registration: store::Registration) -> Result<Registration, CodecError> {
    Ok(Registration {
        router: decode_router_id(registration.router_id)?,
        boot: decode_boot(&registration.boot_id)?,
        sequence: registration.sequence,
        software_version: registration.software_version,
        protocols: decode_protocols(registration.protocol_min, registration.protocol_max)?,
        labels: registration.labels.into(),
        keys: decode_keys(registration.keys),
    })
}

pub(super) fn encode_announcement(announcement: &Announcement) -> store::Announcement {
    store::Announcement {
        controller_id: announcement.controller.get(),
        incarnation: announcement.incarnation.to_bytes().into(),
        software_version: announcement.software_version.clone(),
        level_min: announcement.level_min.get(),
        level_max: announcement.level_max.get(),
        protocol_min: announcement.protocols.min().get(),
        protocol_max: announcement.protocols.max().get(),
        start: announcement.start.map_or(0, |start| start.number),
        boot: announcement
            .start
            .map_or_else(Vec::new, |start| start.boot.to_bytes().into()),
    }
}

pub(super) fn decode_announcement(announcement: store::Announcement) -> Result<Announcement, CodecError> {
    // The starts of a controller on its data directory are counted from 1. So 0 means that no start is announced.
    let start = match announcement.start {
        0 => None,
        number => Some(Start {
            number,
            boot: decode_boot(&announcement.boot)?,
        }),
    };
    Ok(Announcement {
        controller: decode_id(announcement.controller_id)?,
        incarnation: decode_incarnation(&announcement.incarnation)?,
        software_version: announcement.software_version,
        level_min: decode_level(announcement.level_min)?,
        level_max: decode_level(announcement.level_max)?,
        protocols: decode_protocols(announcement.protocol_min, announcement.protocol_max)?,
        start,
    })
}

pub(super) fn decode_boot(bytes: &[u8]) -> Result<BootId, CodecError> {
    BootId::from_slice(bytes).ok_or(CodecError::Absent { what: "a boot id" })
}

pub(super) fn decode_admin_id(text: String) -> Result<AdminId, CodecError> {
    AdminId::new(text).map_err(|error| CodecError::invalid("an admin id", error))
}

fn decode_protocols(min: u32, max: u32) -> Result<ProtocolRange, CodecError> {
    let range = ProtocolVersion::new(min)
        .zip(ProtocolVersion::new(max))
        .and_then(|(min, max)| ProtocolRange::new(min, max));
    range.ok_or_else(|| CodecError::invalid("a range of protocols", format_args!("{min} to {max}")))
}
