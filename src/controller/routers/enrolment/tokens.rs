//! Creates and lists join tokens: the secrets that a router exchanges for its certificate. A token that invites a
//! controller is stored as an invitation instead (`invitations.rs`).
//!
//! Terms: shared in `domain/replicated/token.rs`.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::Enroller;
use crate::cluster::decisions;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::principal::{RoleKind, TrustDomain};
use pilothouse_domain::token::{FORGET_AFTER_MS_MIN, LastingRule, NEVER_MS, Token};
use pilothouse_proto::admin;
use pilothouse_proto::enrolment::LastingToken;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::join_token::{
    CONTROLLERS_IN_TOKEN_MAX, FINGERPRINTS_IN_TOKEN_MAX, JoinToken, SECRET_BYTES, Secret,
};

/// Longest wait for the list whose addresses a token names. A new cluster publishes it a moment after it has a leader.
const FIRST_LIST_WITHIN: Duration = Duration::from_secs(3);

fn invalid(what: &'static str, why: impl ToString) -> AdminError {
    let reason = why.to_string();
    AdminError::Invalid { what, reason }
}

impl Enroller {
    /// Creates a token, on the leader.
    pub(crate) async fn create_token(
        &self,
        request: admin::CreateTokenRequest,
    ) -> Result<admin::CreateTokenResponse, AdminError> {
        let trust = self.authority.trust.as_ref().ok_or(AdminError::NoTrust)?;
        let trust_domain = TrustDomain::new(trust.domain()).map_err(|why| invalid("the trust domain", why))?;
        let mut published = self.context.publisher.published();
        let _ = tokio::time::timeout(FIRST_LIST_WITHIN, published.wait_for(Option::is_some)).await;
        let controllers = self.router_endpoints(CONTROLLERS_IN_TOKEN_MAX);
        if controllers.is_empty() {
            return Err(AdminError::NoLeader);
        }
        // This is a secret, so it does not come from the injected random source, which may repeat itself.
        let secret: [u8; SECRET_BYTES] = rand::random();
        let clock_ms = self.node().clock_ms();
        let now_ms = self.node().read(|state| state.time_ms.max(clock_ms));
        let mut token = new_token(&request, Sha256::digest(secret).into(), trust.ca_sha256(), now_ms)?;
        if let Some(known) = &request.known {
            token = known_token(known, token)?;
        }
        let mut text = JoinToken {
            role: token.role,
            router: token.subject.clone(),
            is_prefix: token.uses.is_some(),
            trust_domain,
            ca_sha256: token.ca_sha256.clone(),
            controllers,
            id: token.id,
            secret: Secret::new(secret),
            lasting: token.lasting.map(|rule| LastingToken {
                uses: request.uses,
                created_ms: rule.created_ms,
                forget_after_ms: request.forget_after_ms,
            }),
        };
        let expires_ms = match request.invite.filter(|_| token.role == RoleKind::Controller) {
            Some(asked) => {
                let (controller, expires_ms) = self
                    .invite(token.id, token.secret_sha256, &asked, request.ttl_ms)
                    .await?;
                // The token of an invitation names the new controller's id in the place of a router's id.
                text.router = RouterId::new(controller.to_string()).unwrap_or(token.subject);
                expires_ms
            }
            None => {
                if self
                    .node()
                    .read(|state| state.require_level(FeatureLevel::TEN))
                    .is_err()
                {
                    token.ca_sha256.clear();
                }
                decisions::write_token(&self.leader, token).await?
            }
        };
        Ok(admin::CreateTokenResponse {
            token: request.known.map_or_else(|| text.to_string(), |_| String::new()),
            expires_ms,
            token_id: text.id.to_string(),
            anchors: trust.statement().map(|own| own.to_bytes()).unwrap_or_default(),
        })
    }

    /// The tokens and invitations that have not expired.
    pub(crate) fn tokens(&self) -> Vec<admin::TokenStatus> {
        let now_ms = self.node().clock_ms();
        let issuers = self.authority.trust.as_ref().map(|trust| trust.ca_sha256());
        self.node().read(|state| {
            let now_ms = state.time_ms.max(now_ms);
            let mut listed = Vec::new();
            for (id, token) in state.tokens.iter().filter(|(_, token)| token.expires_ms > now_ms) {
                let pins = &token.ca_sha256;
                listed.push(admin::TokenStatus {
                    id: id.to_string(),
                    routers: format!("{}{}", token.subject, if token.shared.is_some() { "*" } else { "" }),
                    uses: token.uses() as u32,
                    used: state.used(token) as u32,
                    expires_ms: token.expires_ms,
                    peer: String::new(),
                    forget_after_ms: token.forget_after_ms(),
                    ended_by_rotation: !pins.is_empty() && issuers.as_ref().is_some_and(|own| !share_one(pins, own)),
                });
            }
            for (id, invitation) in state.open_invitations(now_ms) {
                listed.push(admin::TokenStatus {
                    id: id.to_string(),
                    routers: format!(
                        "controller {} at {}",
                        invitation.controller,
                        invitation.peer.authority()
                    ),
                    uses: 1,
                    used: invitation.used_by.is_some().into(),
                    expires_ms: invitation.expires_ms,
                    peer: invitation.peer.authority(),
                    ..admin::TokenStatus::default()
                });
            }
            listed
        })
    }
}

/// The token that a request describes, with a new id. `issuers` are those of the controllers.
fn new_token(
    request: &admin::CreateTokenRequest,
    secret_sha256: [u8; 32],
    issuers: Vec<[u8; 32]>,
    now_ms: u64,
) -> Result<Token, AdminError> {
    // `None` means a token for one id, and a number means a shared token.
    let uses = NonZeroU32::new(request.uses);
    let subject = if uses.is_some() { &request.prefix } else { &request.id };
    let lasts = request.ttl_ms == NEVER_MS && uses.is_some();
    let forget_after_ms = NonZeroU64::new(request.forget_after_ms);
    if forget_after_ms.is_some_and(|ms| !lasts || ms.get() < FORGET_AFTER_MS_MIN) {
        let why = "it must be at least 1 minute, and needs a token with a prefix that never ends";
        return Err(invalid("the time after which routers are forgotten", why));
    }
    Ok(Token {
        id: TokenId::from_u128(rand::random::<u128>().max(1)),
        secret_sha256,
        role: request.role.parse().map_err(|why| invalid("the role", why))?,
        subject: RouterId::new(subject).map_err(|why| invalid("the id", why))?,
        ttl_ms: if lasts { 0 } else { request.ttl_ms },
        uses,
        lasting: lasts.then_some(LastingRule {
            created_ms: now_ms,
            forget_after_ms,
        }),
        ca_sha256: issuers,
    })
}

/// Gives a new token the identity of one that hosts already hold.
fn known_token(known: &admin::KnownToken, mut token: Token) -> Result<Token, AdminError> {
    // A token for one id works once, and lifts a ban.
    if token.uses.is_none() || token.role != RoleKind::Router {
        return Err(invalid("the token", "only a token with a prefix can be stored again"));
    }
    let malformed = || invalid("the token", "it is malformed");
    let pins = known.ca_sha256.iter().take(FINGERPRINTS_IN_TOKEN_MAX);
    let pins: Result<Vec<[u8; 32]>, _> = pins.map(|pin| pin.as_slice().try_into()).collect();
    let pins = pins.map_err(|_| malformed())?;
    if !share_one(&pins, &token.ca_sha256) {
        let why =
            "it belongs to another cluster, or a rotation of the controllers' issuer has ended it; create a new one";
        return Err(invalid("the token", why));
    }
    token.ca_sha256 = pins;
    token.id = TokenId::from_slice(&known.id).ok_or_else(malformed)?;
    token.secret_sha256 = known.secret_sha256.as_slice().try_into().map_err(|_| malformed())?;
    if let Some(rule) = token.lasting.as_mut().filter(|_| known.created_ms > 0) {
        rule.created_ms = known.created_ms;
    }
    Ok(token)
}

fn share_one(pins: &[[u8; 32]], issuers: &[[u8; 32]]) -> bool {
    pins.iter().any(|pin| issuers.contains(pin))
}
