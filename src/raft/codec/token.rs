//! Converts join tokens to and from their stored form. Only the hash of a token's secret is stored.
//!
//! A router redeems a join token to get its certificate. A token is for the one router that `subject` names, unless
//! `uses` is set (not 0 in the stored form). It is then shared by that many routers, whose ids begin with `subject`.

use std::num::{NonZeroU32, NonZeroU64};

use super::{CodecError, decode_router_id};
use pilothouse_domain::ids::TokenId;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::token::{Lasting, LastingRule, Redemption, Sha256, SharedUse, Token, TokenRecord};
use pilothouse_proto::store;

pub(super) fn encode(token: &Token) -> store::CreateToken {
    store::CreateToken {
        id: token.id.to_bytes().into(),
        secret_sha256: token.secret_sha256.into(),
        role: token.role.to_string(),
        router_id: token.subject.to_string(),
        ttl_ms: token.ttl_ms,
        uses: token.uses.map_or(0, NonZeroU32::get),
        lasting: token.lasting.map(encode_rule),
        ca_sha256: token.ca_sha256.iter().map(Vec::from).collect(),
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
        lasting: token.lasting.map(decode_rule),
        ca_sha256: decode_hashes(&token.ca_sha256)?,
    })
}

fn encode_rule(rule: LastingRule) -> store::LastingRule {
    store::LastingRule {
        created_ms: rule.created_ms,
        forget_after_ms: rule.forget_after_ms.map_or(0, NonZeroU64::get),
    }
}

const fn decode_rule(rule: store::LastingRule) -> LastingRule {
    LastingRule {
        created_ms: rule.created_ms,
        forget_after_ms: NonZeroU64::new(rule.forget_after_ms),
    }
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
    let spared = record.lasting.iter().flat_map(|lasting| &lasting.spared);
    store::TokenRecord {
        id: id.to_bytes().into(),
        secret_sha256: record.secret_sha256.into(),
        role: record.role.to_string(),
        router_id: record.subject.to_string(),
        expires_ms: record.expires_ms,
        used_by_sha256: record.used_by.map_or_else(Vec::new, Into::into),
        uses: record.shared.as_ref().map_or(0, |shared| shared.uses.get()),
        users: users.map(|(router, key)| (router.to_string(), key.to_vec())).collect(),
        lasting: record.lasting.as_ref().map(|lasting| encode_rule(lasting.rule)),
        ca_sha256: record.ca_sha256.iter().map(Vec::from).collect(),
        spared: spared.map(ToString::to_string).collect(),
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
    let spared = record.spared.into_iter().map(decode_router_id);
    let spared = spared.collect::<Result<_, _>>()?;
    let token = TokenRecord {
        secret_sha256: decode_hash(&record.secret_sha256)?,
        role: decode_role(&record.role)?,
        subject: decode_router_id(record.router_id)?,
        expires_ms: record.expires_ms,
        used_by,
        shared: NonZeroU32::new(record.uses).map(|uses| SharedUse { uses, users }),
        lasting: record.lasting.map(decode_rule).map(|rule| Lasting { rule, spared }),
        ca_sha256: decode_hashes(&record.ca_sha256)?,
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

fn decode_hashes(hashes: &[Vec<u8>]) -> Result<Vec<Sha256>, CodecError> {
    hashes.iter().map(|hash| decode_hash(hash)).collect()
}

fn decode_role(text: &str) -> Result<RoleKind, CodecError> {
    text.parse().map_err(|why| CodecError::invalid("a role", why))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use pilothouse_domain::command::Change;
    use pilothouse_domain::feature::FeatureLevel;
    use pilothouse_domain::token::NEVER_MS;

    #[test]
    fn lasting_token_needs_level_10_and_keeps_its_bytes() {
        let rule = LastingRule {
            created_ms: 5,
            forget_after_ms: NonZeroU64::new(6),
        };
        let token = Token {
            id: TokenId::from_u128(9),
            secret_sha256: [7; 32],
            role: RoleKind::Router,
            subject: "a-".parse().unwrap(),
            ttl_ms: 0,
            uses: NonZeroU32::new(2),
            lasting: Some(rule),
            ca_sha256: vec![[8; 32]],
        };
        let golden = [b"\x22\x02a-\x30\x02\x3a\x04\x08\x05\x10\x06\x42\x20", &[8; 32][..]].concat();
        assert!(encode(&token).encode_to_vec().ends_with(&golden));
        assert_eq!(decode(encode(&token)).unwrap(), token);
        for (lasting, ca_sha256) in [(None, vec![[8; 32]]), (Some(rule), Vec::new())] {
            let change = Change::CreateToken(Token {
                lasting,
                ca_sha256,
                ..token.clone()
            });
            assert_eq!(change.level(), FeatureLevel::TEN);
        }

        let record = TokenRecord {
            secret_sha256: token.secret_sha256,
            role: token.role,
            subject: token.subject,
            expires_ms: NEVER_MS,
            used_by: None,
            shared: token.uses.map(|uses| SharedUse { uses, users: [].into() }),
            lasting: Some(Lasting {
                rule,
                spared: ["a-1".parse().unwrap()].into(),
            }),
            ca_sha256: token.ca_sha256,
        };
        let before_issuer = b"\x28\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x38\x02\x4a\x04\x08\x05\x10\x06\x52\x20";
        let golden = [before_issuer, &[8; 32][..], b"\x5a\x03a-1"].concat();
        let stored = encode_record(&token.id, &record);
        assert!(stored.encode_to_vec().ends_with(&golden));
        assert_eq!(decode_record(stored).unwrap(), (token.id, record));
    }
}
