//! Converts join tokens to and from their stored form. Only the hash of a token's secret is stored.
//!
//! A router redeems a join token to get its certificate. A token is for the one router that `subject` names, unless
//! `uses` is set (not 0 in the stored form). It is then shared by that many routers, whose ids begin with `subject`.

use std::num::NonZeroU32;

use super::{CodecError, decode_router_id};
use pilothouse_domain::ids::TokenId;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::token::{Redemption, Sha256, SharedUse, Token, TokenRecord};
use pilothouse_proto::store;

pub(super) fn encode(token: &Token) -> store::CreateToken {
    store::CreateToken {
        id: token.id.to_bytes().into(),
        secret_sha256: token.secret_sha256.into(),
        role: token.role.to_string(),
        router_id: token.subject.to_string(),
        ttl_ms: token.ttl_ms,
        uses: token.uses.map_or(0, NonZeroU32::get),
    }
}

pub(super) fn decode(token: store::CreateToken) -> Result<Token, CodecError> {
    Ok(Token {
        id: decode_id(&token.id)?,
        secret_sha256: decode_hash(&token.secret_sha256)?,
        role: decode_role(&token.role)?,
        subject: decode_router_id(token.router_id)?,
        ttl_ms: token.ttl_ms,
        uses: NonZeroU32::new(token.uses),
    })
}

pub(super) fn encode_redemption(redemption: &Redemption) -> store::RedeemToken {
    store::RedeemToken {
        id: redemption.id.to_bytes().into(),
        secret_sha256: redemption.secret_sha256.into(),
        router_id: redemption.subject.to_string(),
        key_sha256: redemption.key_sha256.into(),
    }
}

pub(super) fn decode_redemption(redemption: store::RedeemToken) -> Result<Redemption, CodecError> {
    Ok(Redemption {
        id: decode_id(&redemption.id)?,
        secret_sha256: decode_hash(&redemption.secret_sha256)?,
        subject: decode_router_id(redemption.router_id)?,
        key_sha256: decode_hash(&redemption.key_sha256)?,
    })
}

pub(super) fn encode_record(id: &TokenId, record: &TokenRecord) -> store::TokenRecord {
    let users = record.shared.iter().flat_map(|shared| &shared.users);
    store::TokenRecord {
        id: id.to_bytes().into(),
        secret_sha256: record.secret_sha256.into(),
        role: record.role.to_string(),
        router_id: record.subject.to_string(),
        expires_ms: record.expires_ms,
        used_by_sha256: record.used_by.map_or_else(Vec::new, Into::into),
        uses: record.shared.as_ref().map_or(0, |shared| shared.uses.get()),
        users: users.map(|(router, key)| (router.to_string(), key.to_vec())).collect(),
    }
}

pub(super) fn decode_record(record: store::TokenRecord) -> Result<(TokenId, TokenRecord), CodecError> {
    let used_by = match record.used_by_sha256.as_slice() {
        [] => None,
        hash => Some(decode_hash(hash)?),
    };
    let users = record
        .users
        .into_iter()
        .map(|(router, key)| Ok((decode_router_id(router)?, decode_hash(&key)?)));
    let users = users.collect::<Result<_, CodecError>>()?;
    let token = TokenRecord {
        secret_sha256: decode_hash(&record.secret_sha256)?,
        role: decode_role(&record.role)?,
        subject: decode_router_id(record.router_id)?,
        expires_ms: record.expires_ms,
        used_by,
        shared: NonZeroU32::new(record.uses).map(|uses| SharedUse { uses, users }),
    };
    Ok((decode_id(&record.id)?, token))
}

pub(super) fn decode_id(bytes: &[u8]) -> Result<TokenId, CodecError> {
    TokenId::from_slice(bytes).ok_or(CodecError::Absent { what: "a token's id" })
}

pub(super) fn decode_hash(bytes: &[u8]) -> Result<Sha256, CodecError> {
    bytes.try_into().map_err(|_| CodecError::Absent {
        what: "a hash of 32 bytes",
    })
}

fn decode_role(text: &str) -> Result<RoleKind, CodecError> {
    text.parse().map_err(|why| CodecError::invalid("a role", why))
}
