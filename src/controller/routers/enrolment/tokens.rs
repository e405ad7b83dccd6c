//! Creates and lists join tokens: the secrets that a router exchanges for its certificate. A token is for one router
//! id, or is *shared* by a number of routers whose ids begin with a prefix. A token that invites a controller is stored
//! as an invitation instead (`invitations.rs`).

use std::num::NonZeroU32;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::Enroller;
use crate::cluster::decisions;
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::principal::{RoleKind, TrustDomain};
use pilothouse_domain::token::Token;
use pilothouse_proto::admin;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::join_token::{CONTROLLERS_IN_TOKEN_MAX, JoinToken, SECRET_BYTES, Secret};

/// Longest wait for the list whose addresses a token names. A new cluster publishes it a moment after it has a leader.
const FIRST_LIST_WITHIN: Duration = Duration::from_secs(3);

impl Enroller {
    /// Creates a token, on the leader.
    pub(crate) async fn create_token(
        &self,
        request: admin::CreateTokenRequest,
    ) -> Result<admin::CreateTokenResponse, AdminError> {
        let invalid = |what, why: &dyn std::fmt::Display| AdminError::Invalid {
            what,
            reason: why.to_string(),
        };
        let role: RoleKind = request.role.parse().map_err(|why| invalid("the role", &why))?;
        // `None` means a token for one id, and a number means a shared token.
        let uses = NonZeroU32::new(request.uses);
        let subject = RouterId::new(if uses.is_some() { request.prefix } else { request.id })
            .map_err(|why| invalid("the id", &why))?;
        let trust = self.authority.trust.as_ref().ok_or(AdminError::NoTrust)?;
        let trust_domain = TrustDomain::new(trust.domain()).map_err(|why| invalid("the trust domain", &why))?;
        let mut published = self.publisher.published();
        let _ = tokio::time::timeout(FIRST_LIST_WITHIN, published.wait_for(Option::is_some)).await;
        let controllers = self.router_endpoints(CONTROLLERS_IN_TOKEN_MAX);
        if controllers.is_empty() {
            return Err(AdminError::NoLeader);
        }
        // This is a secret, so it does not come from the injected random source, which may repeat itself.
        let secret: [u8; SECRET_BYTES] = rand::random();
        let id = TokenId::from_u128(rand::random::<u128>().max(1));
        let secret_sha256 = Sha256::digest(secret).into();
        let token = Token {
            id,
            secret_sha256,
            role,
            subject: subject.clone(),
            ttl_ms: request.ttl_ms,
            uses,
        };
        let (subject, expires_ms) = match request.invite.filter(|_| role == RoleKind::Controller) {
            Some(asked) => {
                let (controller, expires_ms) = self.invite(id, secret_sha256, &asked, request.ttl_ms).await?;
                // The token of an invitation names the new controller's id in the place of a router's id.
                (RouterId::new(controller.to_string()).unwrap_or(subject), expires_ms)
            }
            None => (subject, decisions::write_token(&self.leader, token).await?),
        };
        let secret = Secret::new(secret);
        let ca_sha256 = trust.ca_sha256();
        let token = JoinToken {
            role,
            router: subject,
            is_prefix: uses.is_some(),
            trust_domain,
            ca_sha256,
            controllers,
            id,
            secret,
        };
        Ok(admin::CreateTokenResponse {
            token: token.to_string(),
            expires_ms,
            token_id: id.to_string(),
            anchors: trust.statement().map(|own| own.to_bytes()).unwrap_or_default(),
        })
    }

    /// The tokens and invitations that have not expired.
    pub(crate) fn tokens(&self) -> Vec<admin::TokenStatus> {
        let now_ms = self.node().clock_ms();
        self.node().read(|state| {
            let now_ms = state.time_ms.max(now_ms);
            let mut listed = Vec::new();
            for (id, token) in state.tokens.iter().filter(|(_, token)| token.expires_ms > now_ms) {
                listed.push(admin::TokenStatus {
                    id: id.to_string(),
                    routers: format!("{}{}", token.subject, if token.shared.is_some() { "*" } else { "" }),
                    uses: token.uses() as u32,
                    used: token.users().count() as u32,
                    expires_ms: token.expires_ms,
                    peer: String::new(),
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
                });
            }
            listed
        })
    }
}
