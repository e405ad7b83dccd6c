//! Join tokens, which let a router without a certificate request one.
//!
//! The cluster stores only a hash of a token's secret. A token belongs to the first key that is presented with it. The
//! same key may be presented again until the token expires, because a response may get lost; other keys are rejected.
//! The text form of tokens and the issuing of certificates are defined elsewhere.
//!
//! A router *redeems* a token when it presents it. A *shared* token is for several routers, and binds each router's id
//! to the first key that is presented for that id. A router is *forgotten* when its registration is deleted.
//!
//! Terms: applied time in `domain/replicated/command.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU32, NonZeroU64};

use strum::{EnumString, IntoStaticStr, VariantNames};

use crate::identity::ids::{RouterId, TokenId};
use crate::identity::principal::RoleKind;

/// Most tokens that a cluster stores, including used ones that have not expired. A token for several routers counts once
/// for each of them.
pub const TOKENS_MAX: usize = 10_000;
/// Most revoked shared tokens that a cluster remembers, so that `token create --from` refuses them.
pub const REVOKED_TOKENS_MAX: usize = 1_000;
/// Shortest lifetime of a token in milliseconds, which leaves time to copy it to a host.
pub const TOKEN_TTL_MS_MIN: u64 = 60 * 1000;
/// Longest lifetime of a token in milliseconds: 30 days.
pub const TOKEN_TTL_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// The lifetime and the expiry of a token that never ends.
pub const NEVER_MS: u64 = u64::MAX;
/// Shortest silence in milliseconds after which a token has its routers forgotten.
pub const FORGET_AFTER_MS_MIN: u64 = 60 * 1000;

/// A SHA-256 hash.
pub type Sha256 = [u8; 32];

/// Stands for the key of a forgotten router in [`SharedUse::users`], from feature level 9 on. No key has this hash.
pub(crate) const FORGOTTEN_KEY: Sha256 = [0; 32];

/// A join token that is to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// Identifies the token when it is redeemed or revoked.
    pub id: TokenId,
    /// Hash of its secret.
    pub secret_sha256: Sha256,
    /// Role in the certificate that the token is for.
    pub role: RoleKind,
    /// Router that the certificate is for.
    pub subject: RouterId,
    /// Lifetime in milliseconds of applied time; 0 with `lasting`.
    pub ttl_ms: u64,
    /// If this is set, the token is for this many new routers, whose ids must begin with `subject`.
    pub uses: Option<NonZeroU32>,
    /// Makes a shared token last until it is revoked, from feature level 10 on.
    pub lasting: Option<LastingRule>,
    /// The issuers of controllers that its holders trust; empty below feature level 10.
    pub ca_sha256: Vec<Sha256>,
}

/// A *lasting* token never expires, so that it fits into the launch template of an autoscaling group. Its uses limit
/// how many of [its routers](TokenRecord::owns) exist at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastingRule {
    /// When the token was first created, in milliseconds since 1970. Storing it again after a recovery keeps this time.
    pub created_ms: u64,
    /// The leader forgets a router of the token after this much silence.
    pub forget_after_ms: Option<NonZeroU64>,
}

/// What the cluster stores of a lasting token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lasting {
    pub rule: LastingRule,
    /// Routers of its prefix that are not its own, although they may have registered after its creation. They had used
    /// another token when this one was stored, or have used a token with a lifetime since.
    pub spared: BTreeSet<RouterId>,
}

/// A token as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// Hash of its secret.
    pub secret_sha256: Sha256,
    /// Role in the certificate that the token is for.
    pub role: RoleKind,
    /// Router that the certificate is for.
    pub subject: RouterId,
    /// Expiry in milliseconds since 1970 of applied time; 0 if the token was revoked, or else [`NEVER_MS`] if it lasts.
    pub expires_ms: u64,
    /// Hash of the public key that the token was first used with; `None` if the token is unused or shared.
    pub used_by: Option<Sha256>,
    /// Replaces `used_by` if the token is for several routers. `subject` is then the beginning of their ids.
    pub shared: Option<SharedUse>,
    /// Only a shared token can last.
    pub lasting: Option<Lasting>,
    /// As in [`Token::ca_sha256`].
    pub ca_sha256: Vec<Sha256>,
}

/// The use of a token for several routers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedUse {
    /// Maximum number of routers that can redeem the token.
    pub uses: NonZeroU32,
    /// Hash of the public key with which each router used the token; all zeros if the router was forgotten since. A
    /// lasting token drops a forgotten router instead.
    pub users: BTreeMap<RouterId, Sha256>,
}

/// A request for a certificate with a token. A new controller redeems its invitation with the same request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redemption {
    /// The token that the router presents.
    pub id: TokenId,
    /// Hash of the presented secret.
    pub secret_sha256: Sha256,
    /// The id that the router claims.
    pub subject: RouterId,
    /// Hash of the public key that the certificate is for. For an invitation, it is the hash of a random number that
    /// identifies the host.
    pub key_sha256: Sha256,
}

/// Whether this router has redeemed the token before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedemptionKind {
    /// The router redeems the token for the first time, which binds its id to this key.
    First,
    /// The token was redeemed by the same key before.
    Again,
}

/// Why a token cannot be created or redeemed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, EnumString, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum TokenRefusal {
    /// No token has this id, or it was deleted.
    #[error("unknown token")]
    #[strum(serialize = "token_unknown")]
    Unknown,
    /// The token has expired.
    #[error("the token has expired")]
    #[strum(serialize = "token_expired")]
    Expired,
    /// The token belongs to another key.
    #[error("the token was used by another key")]
    #[strum(serialize = "token_used")]
    Used,
    /// The token is for another router.
    #[error("the token is for another router")]
    #[strum(serialize = "token_wrong_subject")]
    WrongSubject,
    /// The token is for another role. Tokens are only created for routers.
    #[error("tokens are for routers, not for this role")]
    #[strum(serialize = "token_wrong_role")]
    WrongRole,
    /// The secret is wrong.
    #[error("the secret of the token is wrong")]
    #[strum(serialize = "token_wrong_secret")]
    WrongSecret,
    /// The tokens of the cluster would have too many uses.
    #[error("with this token, the valid tokens would have more than {TOKENS_MAX} uses in total, which is the limit")]
    #[strum(serialize = "tokens_full")]
    Full,
    /// The router is banned.
    #[error("the router is banned from the cluster")]
    Banned,
    /// The lifetime is too short or too long.
    #[error("the lifetime of a token must be between 1 minute and 30 days")]
    #[strum(serialize = "token_lifetime")]
    Lifetime,
    /// The cluster knows the token that is to be stored again.
    #[error("the cluster already has this token, or knows that it has expired or was revoked")]
    #[strum(serialize = "token_exists")]
    Exists,
    /// A member runs a build that cannot read tokens.
    #[error("a member of the cluster runs a version that does not support tokens")]
    NotAllUpgraded,
    /// A token for several routers was used as often as it allows.
    #[error("the token was used as often as it allows")]
    #[strum(serialize = "token_exhausted")]
    Exhausted,
    /// A token for several routers must not give access to the identity of an existing one.
    #[error("a router with this id exists, and this token is only for new ones")]
    #[strum(serialize = "token_id_taken")]
    IdTaken,
}

impl TokenRefusal {
    /// Stable code for logs, events, metrics, and messages between controllers. New ones are added; existing ones never
    /// change.
    pub fn code(self) -> &'static str {
        self.into()
    }

    /// The refusal with this code.
    pub fn from_code(code: &str) -> Option<Self> {
        code.parse().ok()
    }

    /// The code that the client receives. It reveals nothing, not even whether the token exists, unless the secret
    /// matched.
    pub fn public_code(self) -> &'static str {
        match self {
            Self::Unknown | Self::WrongSecret => "token_refused",
            other => other.code(),
        }
    }

    /// The refusal that a client can infer from a [`Self::public_code`].
    pub fn from_public_code(code: &str) -> Option<Self> {
        Self::from_code(code).or_else(|| (code == Self::Unknown.public_code()).then_some(Self::Unknown))
    }

    /// Whether another attempt with the same token is refused too, by every controller.
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::Full | Self::NotAllUpgraded)
    }

    /// The message that the client receives.
    pub fn public_message(self) -> String {
        match self {
            Self::Unknown | Self::WrongSecret => "the token is not accepted".to_owned(),
            other => other.to_string(),
        }
    }

    /// What the client or the operator can do.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Unknown | Self::WrongSecret => {
                "check that the whole token was copied, or ask an operator for a new one"
            }
            Self::IdTaken => {
                "choose another id, or create a token for this one: `pilothouse token create --id`; \
                 `pilothouse routers forget ID` frees the id too, unless it was once banned or has an unused token of its own"
            }
            Self::Expired => "ask an operator for a new one: `pilothouse token create`",
            Self::Exhausted => {
                "ask an operator for a new one: `pilothouse token create`; a token that never ends gets a use back \
                 for each of its routers that is forgotten"
            }
            Self::Used => {
                "a second router on one host needs an --id of its own; a reinstalled host needs \
                 `pilothouse token create --id`, or for a shared token `pilothouse routers forget ID`; \
                 if you did not use it, it was stolen: ban the router"
            }
            Self::WrongSubject => "use the id that the token was created for, or one that begins with its prefix",
            Self::WrongRole => {
                "use --role router; for controllers there is `cluster invite`, for admins `pilothouse pki`"
            }
            Self::Full => {
                "give fewer --uses, or end a token that `pilothouse token list` shows with `pilothouse token revoke`"
            }
            Self::Banned => "lift the ban first: `pilothouse routers unban ID`",
            Self::Lifetime => "use a --ttl between 1m and 30d, or with --prefix, --ttl never",
            Self::Exists => "nothing to do if `pilothouse token list` shows it; otherwise create a new token",
            Self::NotAllUpgraded => "upgrade every controller first: `pilothouse cluster status` shows their versions",
        }
    }
}

/// The tokens of a cluster, by id.
pub type Tokens = BTreeMap<TokenId, TokenRecord>;

impl TokenRecord {
    /// Number of routers that may use the token.
    pub fn uses(&self) -> usize {
        self.shared.as_ref().map_or(1, |shared| shared.uses.get() as usize)
    }

    /// The routers that have used the token, including forgotten ones that a shared token still lists.
    pub fn users(&self) -> impl Iterator<Item = &RouterId> {
        self.shared
            .iter()
            .flat_map(|shared| shared.users.keys())
            .chain(self.used_by.map(|_| &self.subject))
    }

    /// Hash of the key with which this router has used the token; `None` if it has not, or was forgotten since.
    pub fn key_of(&self, router: &RouterId) -> Option<&Sha256> {
        match &self.shared {
            Some(shared) => shared.users.get(router).filter(|key| **key != FORGOTTEN_KEY),
            None => self.used_by.as_ref().filter(|_| self.subject == *router),
        }
    }

    /// Whether this is a lasting token, and a router that first registered at this time is one of its routers. Those
    /// are the routers that have used it, and the others with its prefix that came later and are not spared. A recovery
    /// loses the users, but not that order.
    pub fn owns(&self, router: &str, registered_ms: u64) -> bool {
        let Some(lasting) = &self.lasting else { return false };
        if !router.starts_with(self.subject.as_str()) {
            return false;
        }
        let is_later = registered_ms > lasting.rule.created_ms && !lasting.spared.contains(router);
        is_later || self.shared.iter().any(|shared| shared.users.contains_key(router))
    }

    pub const fn is_revoked(&self) -> bool {
        self.expires_ms == 0
    }

    /// The silence after which the leader forgets the routers of this token; `None` if it does not.
    pub fn forget_after_ms(&self) -> Option<u64> {
        let lasting = self.lasting.as_ref().filter(|_| self.expires_ms == NEVER_MS)?;
        lasting.rule.forget_after_ms.map(NonZeroU64::get)
    }

    /// Whether this is the hash of the token's secret.
    pub fn has_secret(&self, secret_sha256: &Sha256) -> bool {
        equal_in_constant_time(&self.secret_sha256, secret_sha256)
    }

    /// Checks whether the token can be redeemed at this time. The secret is checked first, so that the result reveals
    /// nothing without it.
    pub fn judge(&self, redemption: &Redemption, now_ms: u64) -> Result<RedemptionKind, TokenRefusal> {
        if !self.has_secret(&redemption.secret_sha256) {
            return Err(TokenRefusal::WrongSecret);
        }
        if self.role != RoleKind::Router {
            return Err(TokenRefusal::WrongRole);
        }
        let is_for_subject = match self.shared {
            Some(_) => redemption.subject.as_str().starts_with(self.subject.as_str()),
            None => redemption.subject == self.subject,
        };
        if !is_for_subject {
            return Err(TokenRefusal::WrongSubject);
        }
        if self.expires_ms <= now_ms {
            return Err(TokenRefusal::Expired);
        }
        // A forgotten router has already consumed one use of the token.
        let was_user = self
            .shared
            .iter()
            .any(|shared| shared.users.contains_key(&redemption.subject));
        match self.key_of(&redemption.subject) {
            None if !was_user && self.users().count() >= self.uses() => Err(TokenRefusal::Exhausted),
            None => Ok(RedemptionKind::First),
            Some(key) if equal_in_constant_time(key, &redemption.key_sha256) => Ok(RedemptionKind::Again),
            Some(_) => Err(TokenRefusal::Used),
        }
    }
}

/// Compares two hashes in constant time.
pub(crate) fn equal_in_constant_time(one: &Sha256, other: &Sha256) -> bool {
    let difference = one
        .iter()
        .zip(other)
        .fold(0, |difference, (a, b)| std::hint::black_box(difference | (a ^ b)));
    std::hint::black_box(difference) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_token_refusal_has_a_code_and_a_hint() {
        for code in TokenRefusal::VARIANTS {
            let refusal = TokenRefusal::from_code(code).unwrap();
            assert_eq!(refusal.code(), *code);
            assert!(refusal.hint().len() <= 256, "routers shorten longer hints: {code}");
            assert!(!refusal.hint().is_empty() && !refusal.to_string().is_empty());
        }
        assert_eq!(TokenRefusal::from_code("anything"), None);
    }

    #[test]
    fn client_gives_up_only_after_a_final_refusal() {
        let codes = ["token_refused", TokenRefusal::Full.code(), "no_leader"];
        let is_final = codes.map(|code| TokenRefusal::from_public_code(code).map(TokenRefusal::is_final));
        assert_eq!(is_final, [Some(true), Some(false), None]);
    }
}
