//! Creates invitations for new controllers, and lets the invited hosts use them.
//!
//! An invitation file has the keys of the new controller in encrypted form. The cluster stores the opener, and releases
//! it to the one host that redeems the invitation. `admin::membership::invited` then adds that host to the cluster.
//!
//! Terms: opener in `tls/enrolment/invitation.rs`.

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::io::AsyncReadExt as _;

use super::{Enroller, REDEMPTION_WITHIN};
use crate::cluster::leader::Origin;
use crate::events::audit::{Action, outcome};
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, RouterId, TokenId};
use pilothouse_domain::invitation::{Invitation, Opener, shares_ports};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::token::{Redemption, TOKEN_TTL_MS_MAX, TOKEN_TTL_MS_MIN, TokenRefusal};
use pilothouse_proto::admin;
use pilothouse_proto::enrolment::{AcceptRequest, AcceptResponse};
use pilothouse_rpc::errors::{AdminError, EnrolmentError};
use pilothouse_tls::Security;

/// Longest wait for an invited host to show that it is reachable.
const REACHED_WITHIN: Duration = Duration::from_secs(5);

/// Why no controller can be invited at this address.
fn why_taken(state: &ClusterState, peer: &Endpoint, now_ms: u64) -> Option<String> {
    let mut members = state.membership.iter().flat_map(|applied| applied.membership.members());
    if let Some(member) = members.find(|member| member.peer.iter().any(|at| shares_ports(at, peer))) {
        return Some(format!("controller {} has it: remove that one first", member.id));
    }
    let (id, _) = state
        .open_invitations(now_ms)
        .find(|(_, invitation)| shares_ports(&invitation.peer, peer))?;
    Some(format!(
        "it is invited already: first run `pilothouse token revoke {id}`"
    ))
}

impl Enroller {
    /// Writes an invitation, on the leader. Returns the id of its controller, and when it expires.
    pub(super) async fn invite(
        &self,
        id: TokenId,
        secret_sha256: [u8; 32],
        asked: &admin::Invite,
        ttl_ms: u64,
    ) -> Result<(ControllerId, u64), AdminError> {
        let invalid = |what, reason| AdminError::Invalid { what, reason };
        let peer: Endpoint = asked
            .peer
            .parse()
            .map_err(|why| invalid("the address", format!("{why}")))?;
        let opener = asked.opener[..].try_into();
        let opener = Opener(opener.map_err(|_| invalid("the opener", "it does not have 32 bytes".into()))?);
        if !(TOKEN_TTL_MS_MIN..=TOKEN_TTL_MS_MAX).contains(&ttl_ms) {
            return Err(TokenRefusal::Lifetime.into());
        }
        self.leader.confirm().await?;
        let clock_ms = self.node().clock_ms();
        let mut invitation = self.node().read(|state| {
            state.require_level(FeatureLevel::SEVEN)?;
            let now_ms = state.time_ms.max(clock_ms);
            match why_taken(state, &peer, now_ms) {
                Some(why) => Err(invalid("the address", why)),
                None => Ok(Invitation::new(
                    state.next_id(),
                    peer,
                    secret_sha256,
                    opener,
                    now_ms + ttl_ms,
                )),
            }
        })?;
        invitation.is_promoted = !asked.learner;
        let controller = invitation.controller;
        match self.leader.propose(Change::Invite(id, invitation.into())).await? {
            (_, Outcome::TokenCreated(created)) => Ok((controller, created?)),
            (_, outcome) => Err(AdminError::StepFailed {
                step: "the invitation".into(),
                reason: outcome.to_string(),
            }),
        }
    }

    /// Binds an invitation to the host that asks, if this controller reaches it at the invited address, and returns the
    /// opener.
    pub(super) async fn open_invitation(&self, request: AcceptRequest) -> Result<AcceptResponse, EnrolmentError> {
        self.context.serving.check()?;
        let unknown = || EnrolmentError::Refused(TokenRefusal::Unknown);
        let id = TokenId::from_slice(&request.token_id).ok_or_else(unknown)?;
        let invitation = self.node().read(|state| state.invitations.get(&id).cloned());
        // Each attempt counts as a failure at first. `invitation_did_not_fail` below takes that back after a success.
        let admitted = self.rate_limits.count_token_attempt(id, invitation.is_some());
        admitted.map_err(|why| EnrolmentError::TooOften {
            what: "too many attempts have failed",
            retry_after_ms: why.retry_after_ms,
        })?;
        let invitation = invitation.ok_or_else(unknown)?;
        // An invitation is redeemed like a router's token. The controller's id stands for the router's id, and the hash
        // of the host's random number stands for the hash of the key.
        let redemption = Redemption {
            id,
            secret_sha256: Sha256::digest(&request.secret).into(),
            subject: RouterId::new(invitation.controller.to_string())?,
            key_sha256: Sha256::digest(&request.host).into(),
        };
        let opened = self.redeem_invitation(&invitation, &redemption, request.anchors).await;
        if !matches!(opened, Err(EnrolmentError::Refused(TokenRefusal::WrongSecret))) {
            let subject = format!("controller {}", invitation.controller);
            let action = Action::new("use_invitation", &subject, format!("join as {subject}"));
            let origin = Origin::here("the holder of an invitation");
            self.audit.record(&origin, action, outcome(&opened)).await;
        }
        opened?;
        self.rate_limits.invitation_did_not_fail(id);
        Ok(AcceptResponse {
            opener: invitation.opener.0.into(),
        })
    }

    /// Checks the invitation and the host, and has the leader bind the two. `anchors` numbers the set of trusted CA
    /// certificates in the invitation file, and is `None` if the host's build does not send it. An invitation with an
    /// older set than this controller's is rejected.
    async fn redeem_invitation(
        &self,
        invitation: &Invitation,
        redemption: &Redemption,
        anchors: Option<u64>,
    ) -> Result<(), EnrolmentError> {
        let judged = invitation.judge(redemption, self.node().clock_ms());
        judged.map_err(EnrolmentError::Refused)?;
        let current_anchors = self.authority.trust.as_ref().and_then(|trust| trust.statement());
        if current_anchors
            .zip(anchors)
            .is_some_and(|(current_anchors, invited)| invited < current_anchors.number())
        {
            return Err(EnrolmentError::OutdatedInvitation);
        }
        let reached = tokio::time::timeout(REACHED_WITHIN, reach(&invitation.peer, redemption.key_sha256)).await;
        let reached = reached.unwrap_or_else(|_| Err("no response".to_owned()));
        reached.map_err(|reason| EnrolmentError::NotReached {
            peer: invitation.peer.to_string(),
            reason,
        })?;
        let redeemed = self.leader.decide(REDEMPTION_WITHIN, || self.redeem(redemption, 0));
        let waited_s = REDEMPTION_WITHIN.as_secs();
        let judged = redeemed.await.ok_or(EnrolmentError::NoLeader { waited_s })?;
        judged.map(drop).map_err(EnrolmentError::Refused)
    }
}

/// Checks that the host that asks listens at the invited address. It has no key yet, so it sends the hash of its random
/// number in plain text.
async fn reach(peer: &Endpoint, host: [u8; 32]) -> Result<(), String> {
    let plain = Security::Plain { off_loopback: true };
    let mut sent = [0; 32];
    let mut dialed = plain.dial(&peer.plain()).await.map_err(|why| why.to_string())?;
    match dialed.stream.read_exact(&mut sent).await {
        Ok(_) if sent == host => Ok(()),
        _ => Err("another host or program listens there".to_owned()),
    }
}
