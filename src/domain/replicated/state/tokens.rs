//! The join tokens of the cluster: when one is created or redeemed, and how that lifts a ban.
//!
//! A token's `subject` is the id of its router, or the prefix of a shared token. Invitations of controllers are
//! redeemed by the same command, so they are handled here too.
//!
//! Terms: redeem, shared in `domain/replicated/token.rs`.

use std::cmp::Reverse;

use super::ClusterState;
use crate::identity::ids::RouterId;
use crate::identity::principal::RoleKind;
use crate::replicated::certificates::{RouterCertificate, RouterNotes, Upkeep};
use crate::replicated::command::BANNED_ROUTERS_MAX;
use crate::replicated::feature::FeatureLevel;
use crate::replicated::token::{
    FORGOTTEN_KEY, NEVER_MS, REVOKED_TOKENS_MAX, Redemption, RedemptionKind, SharedUse, TOKEN_TTL_MS_MAX,
    TOKEN_TTL_MS_MIN, TOKENS_MAX, Token, TokenRecord, TokenRefusal, Tokens,
};

impl ClusterState {
    /// Checks whether [`Change::CreateToken`](crate::command::Change::CreateToken) would be accepted at this time.
    pub fn judge_token(&self, token: &Token, now_ms: u64) -> Result<(), TokenRefusal> {
        if token.role != RoleKind::Router {
            return Err(TokenRefusal::WrongRole);
        }
        if !self.all_read(FeatureLevel::TWO) {
            return Err(TokenRefusal::NotAllUpgraded);
        }
        // Redeeming a token lifts a ban only from level 5 on, and only if the time of that can be stored.
        let has_room =
            self.certified_since_s.len() < BANNED_ROUTERS_MAX || self.certified_since_s.contains_key(&token.subject);
        let can_lift_ban = self.level >= Some(FeatureLevel::FIVE) && has_room;
        if self.banned.contains(&token.subject) && !can_lift_ban {
            return Err(TokenRefusal::Banned);
        }
        let lasts = token.lasting.is_some() && token.uses.is_some();
        if !lasts && !(TOKEN_TTL_MS_MIN..=TOKEN_TTL_MS_MAX).contains(&token.ttl_ms) {
            return Err(TokenRefusal::Lifetime);
        }
        if self.tokens.contains_key(&token.id) {
            return Err(TokenRefusal::Exists);
        }
        let full = self.token_uses(now_ms) + token.uses.map_or(1, |uses| uses.get() as usize) > TOKENS_MAX;
        if full { Err(TokenRefusal::Full) } else { Ok(()) }
    }

    /// Checks whether [`Change::RedeemToken`](crate::command::Change::RedeemToken) would be accepted at this time. The
    /// leader checks this before it proposes an entry, so that invalid and repeated requests do not need one.
    pub fn judge_redemption(&self, redemption: &Redemption, now_ms: u64) -> Result<RedemptionKind, TokenRefusal> {
        if let Some(invitation) = self.invitations.get(&redemption.id) {
            return invitation.judge(redemption, now_ms);
        }
        let token = self.tokens.get(&redemption.id).ok_or(TokenRefusal::Unknown)?;
        let redeemed = token.judge(redemption, now_ms)?;
        let router = &redemption.subject;
        if token.shared.is_none() {
            return Ok(redeemed);
        }
        // Many hosts know a shared token, so it neither lifts a ban nor gives a second key to an id.
        if self.banned.contains(router) {
            return Err(TokenRefusal::Banned);
        }
        // The key that the cluster already knows for this router may use the token.
        let known = self.routers.get(router).and_then(|record| record.notes.certificate);
        if known.is_some_and(|known| known.key_sha256 == redemption.key_sha256) {
            return Ok(redeemed);
        }
        // `certified_since_s` has the routers that enrolled again after a ban.
        let was_banned = self.certified_since_s.contains_key(router);
        if was_banned || (redeemed == RedemptionKind::First && self.is_id_in_use(router)) {
            return Err(TokenRefusal::IdTaken);
        }
        if redeemed == RedemptionKind::First && token.lasting.is_some() && self.used(token) >= token.uses() {
            return Err(TokenRefusal::Exhausted);
        }
        Ok(redeemed)
    }

    /// Whether a router with this id is registered, has used a token, or has a token of its own.
    fn is_id_in_use(&self, router: &RouterId) -> bool {
        self.routers.contains(router)
            || self
                .tokens
                .values()
                .any(|token| token.key_of(router).is_some() || (token.shared.is_none() && token.subject == *router))
    }

    /// The uses of all valid tokens at this time, which count towards [`TOKENS_MAX`].
    pub fn token_uses(&self, now_ms: u64) -> usize {
        self.tokens
            .values()
            .filter(|token| token.expires_ms > now_ms)
            .map(TokenRecord::uses)
            .sum()
    }

    /// Returns when a new certificate of this router begins, in milliseconds since 1970. That is now, but not before
    /// the time from which the router's certificates count again after a ban. Otherwise a controller whose clock is
    /// behind would issue a certificate that all controllers reject.
    pub fn certificate_start_ms(&self, router: &RouterId, now_ms: u64) -> u64 {
        let since_s = self.certified_since_s.get(router).copied().unwrap_or(0);
        now_ms.max(since_s.saturating_mul(1_000))
    }

    /// Whether a token binds this id to a key, and [`Change::Forget`](crate::command::Change::Forget) would end that.
    pub fn can_release_id(&self, router: &RouterId) -> bool {
        self.level >= Some(FeatureLevel::SEVEN) && self.tokens.values().any(|token| token.key_of(router).is_some())
    }

    /// Lets a shared token enroll a router's id again, once that router is forgotten (its registration is deleted). It
    /// also deletes the used tokens that were for this router alone. Older builds do neither, so it needs level 7.
    ///
    /// From level 9 on, a shared token with a lifetime still lists the id, with `FORGOTTEN_KEY` in place of its key,
    /// because the router's certificate stays valid.
    pub(super) fn release_id(&mut self, router: &RouterId) {
        if self.level < Some(FeatureLevel::SEVEN) {
            return;
        }
        self.return_use(router);
        let keeps_id = self.level >= Some(FeatureLevel::NINE);
        for shared in self.tokens.values_mut().filter_map(|token| token.shared.as_mut()) {
            if shared.users.remove(router).is_some() && keeps_id {
                shared.users.insert(router.clone(), FORGOTTEN_KEY);
            }
        }
        self.tokens
            .retain(|_, token| token.used_by.is_none() || token.subject != *router);
    }

    /// Stores a token, and removes expired ones. Returns its expiry in milliseconds since 1970.
    pub(super) fn create_token(&mut self, token: &Token) -> Result<u64, TokenRefusal> {
        let now_ms = self.time_ms;
        self.judge_token(token, now_ms)?;
        self.raise_to(FeatureLevel::TWO);
        // Expired tokens still show which routers have enrolled.
        let lasting = token.lasting.map(|rule| self.begin_lasting(&token.subject, rule));
        self.drop_ended_tokens(now_ms);
        let expires_ms = match lasting {
            Some(_) => NEVER_MS,
            None => now_ms.saturating_add(token.ttl_ms),
        };
        let record = TokenRecord {
            secret_sha256: token.secret_sha256,
            role: token.role,
            subject: token.subject.clone(),
            expires_ms,
            used_by: None,
            shared: token.uses.map(|uses| SharedUse { uses, users: [].into() }),
            lasting,
            ca_sha256: token.ca_sha256.clone(),
        };
        self.tokens.insert(token.id, record);
        Ok(expires_ms)
    }

    /// Deletes the tokens that have ended by this time.
    pub(super) fn drop_ended_tokens(&mut self, now_ms: u64) {
        let mut revoked = Tokens::new();
        if self.level >= Some(FeatureLevel::ELEVEN) {
            revoked = self.revoked_tokens();
        }
        self.tokens.retain(|_, token| token.expires_ms > now_ms);
        self.tokens.append(&mut revoked);
    }

    /// The records that keep revoked tokens from being stored again, which only shared tokens can be. They name no
    /// routers. Beyond the limit, tokens with a lifetime are left out first, and then the oldest.
    pub fn revoked_tokens(&self) -> Tokens {
        let mut revoked = Vec::from_iter(&self.tokens);
        revoked.retain(|(_, token)| token.is_revoked() && token.shared.is_some());
        revoked.sort_by_key(|(_, token)| Reverse(token.lasting.as_ref().map(|lasting| lasting.rule.created_ms)));
        let mut kept = Tokens::new();
        for (id, token) in revoked.into_iter().take(REVOKED_TOKENS_MAX) {
            let mut token = token.clone();
            token.shared.iter_mut().for_each(|shared| shared.users.clear());
            token.lasting.iter_mut().for_each(|lasting| lasting.spared.clear());
            kept.insert(*id, token);
        }
        kept
    }

    /// How many tokens a recovery would end.
    pub fn unrevoked_token_count(&self) -> usize {
        self.tokens.values().filter(|token| !token.is_revoked()).count()
    }

    pub(super) fn redeem_token(&mut self, redemption: &Redemption) -> Result<RedemptionKind, TokenRefusal> {
        let redeemed = self.judge_redemption(redemption, self.time_ms)?;
        if let Some(invitation) = self.invitations.get_mut(&redemption.id) {
            if redeemed == RedemptionKind::First {
                invitation.redeem(redemption.key_sha256, self.time_ms);
            }
            return Ok(redeemed);
        }
        if let Some(token) = self.tokens.get_mut(&redemption.id) {
            match &mut token.shared {
                Some(shared) => _ = shared.users.insert(redemption.subject.clone(), redemption.key_sha256),
                None => token.used_by = Some(redemption.key_sha256),
            }
        }
        self.note_origin(redemption);
        // A router may renew an expired certificate for a grace period. Noting the new key ends that grace for the
        // router's other keys. The certificate's end and issuer are 0 until the router shows the certificate, and
        // `Upkeep::Unknown` means that the router has not reported yet whether it renews its certificate.
        if self.takes_notes() {
            let enrolled = RouterCertificate::new(redemption.key_sha256, self.time_ms / 1_000, 0, 0);
            self.routers.note(&redemption.subject, |known| {
                RouterNotes::new(Some(enrolled), Upkeep::Unknown, known.newest_controller)
            });
        }
        // The new token lifts a ban, but only for the new key: certificates from before stay rejected.
        if self.banned.remove(&redemption.subject) {
            self.certified_since_s
                .insert(redemption.subject.clone(), self.time_ms / 1_000);
        }
        Ok(redeemed)
    }
}

#[cfg(test)]
mod tests;
