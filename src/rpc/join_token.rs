//! The text form of a join token: one line with the router's id, the certificates and controllers to trust, and the
//! secret.
//!
//! A new router exchanges the token for its certificate. Only the cluster can tell whether a token is valid.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message as _;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::principal::{RoleKind, TrustDomain};
use pilothouse_proto::enrolment as wire;

/// Prefix of every join token, which states its kind and the version of its format.
pub const PREFIX: &str = "pht1_";
pub const JOIN_TOKEN_CHARS_MAX: usize = 8 * 1024;
/// Most controllers in a token, which is enough to find a live one.
pub const CONTROLLERS_IN_TOKEN_MAX: usize = 16;
/// Most certificate fingerprints in a token: for an old and a new authority, with some reserve.
pub const FINGERPRINTS_IN_TOKEN_MAX: usize = 8;
pub const SECRET_BYTES: usize = 32;

/// The secret of a token. Its `Debug` output hides the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; SECRET_BYTES]);

impl Secret {
    pub const fn new(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(bytes)
    }

    /// The bytes, for the request to the cluster.
    pub const fn bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The role of the certificate that the token is for.
    pub role: RoleKind,
    pub router: RouterId,
    /// Whether the token is for several routers, and `router` is only the beginning of their ids.
    pub is_prefix: bool,
    pub trust_domain: TrustDomain,
    /// SHA-256 fingerprints (of the DER form) of the authorities that sign the controllers' certificates.
    pub ca_sha256: Vec<[u8; 32]>,
    /// Router endpoints of controllers.
    pub controllers: Vec<Endpoint>,
    pub id: TokenId,
    pub secret: Secret,
    /// The limit and the rule of a token that never ends. Only `token create --from` reads them.
    pub lasting: Option<wire::LastingToken>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJoinToken {
    #[error("is not a join token: tokens begin with {PREFIX}; `pilothouse token create` prints one")]
    Prefix,
    #[error("is longer than {JOIN_TOKEN_CHARS_MAX} characters: give the token alone")]
    TooLong,
    #[error("contains a character that no join token has: give the token alone, without quotes or line breaks")]
    Character,
    #[error("is cut off: copy the whole token")]
    CutOff,
    #[error("is for a role that this version does not know: install the version of the controllers")]
    Role,
    #[error("is damaged ({what}): ask an operator for a new one")]
    Damaged { what: &'static str },
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = wire::JoinToken {
            role: self.role.to_string(),
            // An older build rejects the star, instead of enrolling under the prefix.
            id: format!("{}{}", self.router, if self.is_prefix { "*" } else { "" }),
            trust_domain: self.trust_domain.to_string(),
            ca_sha256: self.ca_sha256.iter().map(|hash| hash.to_vec()).collect(),
            controllers: self.controllers.iter().map(Endpoint::to_string).collect(),
            token_id: self.id.to_bytes().into(),
            secret: self.secret.0.into(),
            lasting: self.lasting,
        };
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(token.encode_to_vec()))
    }
}

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        if text.len() > JOIN_TOKEN_CHARS_MAX {
            return Err(InvalidJoinToken::TooLong);
        }
        let encoded = text.strip_prefix(PREFIX).ok_or(InvalidJoinToken::Prefix)?;
        let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
        if !encoded.bytes().all(allowed) {
            return Err(InvalidJoinToken::Character);
        }
        // All characters are valid base64url, so any other error comes from a missing end.
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| InvalidJoinToken::CutOff)?;
        let token = wire::JoinToken::decode(bytes.as_slice()).map_err(|_| InvalidJoinToken::CutOff)?;
        parse(token)
    }
}

fn parse(token: wire::JoinToken) -> Result<JoinToken, InvalidJoinToken> {
    let damaged = |what| InvalidJoinToken::Damaged { what };
    // The secret is the last field that a router needs.
    if token.secret.is_empty() {
        return Err(InvalidJoinToken::CutOff);
    }
    let hash = |bytes: Vec<u8>| bytes.try_into().map_err(|_| damaged("a fingerprint"));
    let endpoint = |text: String| text.parse().map_err(|_| damaged("a controller"));
    if token.ca_sha256.len() > FINGERPRINTS_IN_TOKEN_MAX {
        return Err(damaged("the number of fingerprints"));
    }
    if token.controllers.is_empty() || token.controllers.len() > CONTROLLERS_IN_TOKEN_MAX {
        return Err(damaged("the number of controllers"));
    }
    Ok(JoinToken {
        role: token.role.parse().map_err(|_| InvalidJoinToken::Role)?,
        is_prefix: token.id.ends_with('*'),
        router: RouterId::new(token.id.trim_end_matches('*')).map_err(|_| damaged("the router id"))?,
        trust_domain: TrustDomain::new(token.trust_domain).map_err(|_| damaged("the trust domain"))?,
        ca_sha256: token.ca_sha256.into_iter().map(hash).collect::<Result<_, _>>()?,
        controllers: token.controllers.into_iter().map(endpoint).collect::<Result<_, _>>()?,
        id: TokenId::from_slice(&token.token_id).ok_or(damaged("the token id"))?,
        secret: Secret(token.secret.try_into().map_err(|_| damaged("the secret"))?),
        lasting: token.lasting,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            role: RoleKind::Router,
            router: RouterId::new("edge-7").unwrap(),
            trust_domain: TrustDomain::new("example.org").unwrap(),
            ca_sha256: vec![[9; 32]],
            controllers: vec![
                "https://c1.example:7002".parse().unwrap(),
                "https://10.0.0.2:7002".parse().unwrap(),
            ],
            id: TokenId::from_u128(0x70_ce4),
            secret: Secret::new([0xab; 32]),
            is_prefix: false,
            lasting: None,
        }
    }

    fn with(change: impl FnOnce(&mut wire::JoinToken)) -> Result<JoinToken, InvalidJoinToken> {
        let text = token().to_string();
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX).unwrap()).unwrap();
        let mut message = wire::JoinToken::decode(bytes.as_slice()).unwrap();
        change(&mut message);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(message.encode_to_vec())).parse()
    }

    #[test]
    fn token_round_trips_and_hides_its_secret() {
        let text = token().to_string();
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token()));
        let shown = format!("{:?}", token());
        assert!(
            shown.contains("edge-7") && !shown.contains("171") && !shown.contains("abab"),
            "{shown}"
        );
    }

    /// Tokens that were handed out must stay readable.
    #[test]
    fn token_format_is_stable() {
        let promised = concat!(
            "pht1_CgZyb3V0ZXISBmVkZ2UtNxoLZXhhbXBsZS5vcmciIAkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJKhdodHRwczovL2Mx",
            "LmV4YW1wbGU6NzAwMioVaHR0cHM6Ly8xMC4wLjAuMjo3MDAyMhAAAAAAAAAAAAAAAAAABwzkOiCrq6urq6urq6urq6urq6urq6urq6urq6ur",
            "q6urq6urqw"
        );
        assert_eq!(token().to_string(), promised);
    }

    #[test]
    fn truncated_token_is_reported_as_cut_off() {
        let text = token().to_string();
        for end in PREFIX.len()..text.len() {
            let cut: Result<JoinToken, _> = text[..end].parse();
            assert!(
                matches!(cut, Err(InvalidJoinToken::CutOff | InvalidJoinToken::Damaged { .. })),
                "{end}: {cut:?}"
            );
        }
        assert_eq!(
            text[..PREFIX.len() - 1].parse::<JoinToken>(),
            Err(InvalidJoinToken::Prefix)
        );
    }

    #[test]
    fn invalid_token_is_rejected_with_a_reason() {
        let parse = |text: &str| text.parse::<JoinToken>().unwrap_err();
        assert_eq!(parse(""), InvalidJoinToken::Prefix);
        assert_eq!(parse("pht2_CgZy"), InvalidJoinToken::Prefix);
        assert_eq!(
            parse(&format!("{PREFIX}{}", "A".repeat(JOIN_TOKEN_CHARS_MAX))),
            InvalidJoinToken::TooLong
        );
        assert_eq!(parse("pht1_Cg Zy"), InvalidJoinToken::Character);
        assert_eq!(with(|token| token.role = "owner".into()), Err(InvalidJoinToken::Role));
        let damaged = |change: fn(&mut wire::JoinToken)| match with(change) {
            Err(InvalidJoinToken::Damaged { what }) => what,
            other => panic!("{other:?}"),
        };
        assert_eq!(damaged(|token| token.id = "a b".into()), "the router id");
        assert_eq!(damaged(|token| token.trust_domain.clear()), "the trust domain");
        assert_eq!(damaged(|token| token.token_id = vec![0; 16]), "the token id");
        assert_eq!(damaged(|token| token.secret.truncate(31)), "the secret");
        assert_eq!(damaged(|token| token.ca_sha256[0].truncate(31)), "a fingerprint");
        assert_eq!(damaged(|token| token.controllers[0] = "c1".into()), "a controller");
        assert_eq!(damaged(|token| token.controllers.clear()), "the number of controllers");
        assert_eq!(with(|token| token.ca_sha256.clear()).unwrap().ca_sha256.len(), 0);
    }
}
