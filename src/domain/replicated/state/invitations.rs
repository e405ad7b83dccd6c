//! The invitations of the cluster: when one is created, and which controllers are still to be added or promoted.
//!
//! An invitation reserves the id of its controller. The invitation file holds that controller's key in sealed form. The
//! cluster stores the secret that opens the key, and releases it to the first host that uses the invitation. The leader
//! then adds the controller as a learner, and later *promotes* it to a voter.
//!
//! Terms: invitation in `guide/concepts.md`.

use super::ClusterState;
use crate::identity::ids::{ControllerId, TokenId};
use crate::list::membership::next_id;
use crate::replicated::invitation::{INVITATIONS_MAX, Invitation};
use crate::replicated::token::TokenRefusal;

impl ClusterState {
    /// The id for the next controller. It normally follows the highest id that a member has had, or that a stored
    /// invitation reserves.
    pub fn next_id(&self) -> ControllerId {
        let invited = self.invitations.values().map(|invitation| invitation.controller);
        next_id(&invited.chain(self.used_ids.iter().copied()).collect())
    }

    /// The invitations that have not expired, and whose controllers have not been members yet.
    pub fn open_invitations(&self, now_ms: u64) -> impl Iterator<Item = (&TokenId, &Invitation)> {
        self.invitations.iter().filter(move |(_, invitation)| {
            invitation.expires_ms > now_ms && !self.used_ids.contains(&invitation.controller)
        })
    }

    /// The learners that were invited as voters and have never voted, in the order of their ids.
    pub fn invited_learners(&self) -> Vec<ControllerId> {
        let waiting = self
            .invitations
            .values()
            .filter(|invitation| self.awaits_promotion(invitation));
        let mut ids: Vec<_> = waiting.map(|invitation| invitation.controller).collect();
        ids.sort_unstable();
        ids
    }

    /// The invitation by which this learner is still to be promoted.
    pub fn promotion_of(&self, learner: ControllerId) -> Option<TokenId> {
        self.invitations
            .iter()
            .find(|(_, invitation)| invitation.controller == learner && self.awaits_promotion(invitation))
            .map(|(id, _)| *id)
    }

    /// The invitations that have expired or done their work, but still hold the secret that opens their file. The
    /// leader revokes them, which erases that secret.
    pub fn spent_invitations(&self, now_ms: u64) -> Vec<TokenId> {
        let mut spent = Vec::new();
        for (id, invitation) in &self.invitations {
            let is_revoked = invitation.expires_ms == 0;
            let has_ended = invitation.expires_ms <= now_ms || self.used_ids.contains(&invitation.controller);
            if has_ended && !is_revoked && !self.awaits_promotion(invitation) {
                spent.push(*id);
            }
        }
        spent
    }

    /// Whether the controller has used its invitation, is a member, and is still to become a voter. `is_promoted` means
    /// that the promotion is still due, not that it has happened.
    fn awaits_promotion(&self, invitation: &Invitation) -> bool {
        invitation.is_promoted && invitation.used_by.is_some() && self.has_member(invitation.controller)
    }

    /// Stores an invitation, and removes expired ones. Returns its expiry in milliseconds since 1970.
    pub(super) fn invite(&mut self, id: TokenId, invitation: &Invitation) -> Result<u64, TokenRefusal> {
        // Another invitation was made at the same time.
        if invitation.controller != self.next_id() || self.invitations.contains_key(&id) {
            return Err(TokenRefusal::Exists);
        }
        if self.open_invitations(self.time_ms).count() >= INVITATIONS_MAX {
            return Err(TokenRefusal::Full);
        }
        // The new invitation has the highest id, so no ended invitation has to be kept to reserve its id.
        let mut invitations = std::mem::take(&mut self.invitations);
        invitations.retain(|_, known| known.expires_ms > self.time_ms || self.awaits_promotion(known));
        invitations.insert(id, invitation.clone());
        self.invitations = invitations;
        Ok(invitation.expires_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, membership};
    use crate::replicated::command::{Change, Command, Outcome};
    use crate::replicated::invitation::{Opener, promoted};
    use crate::replicated::state::LogPosition;
    use crate::replicated::token::{Redemption, RedemptionKind};

    const AT: LogPosition = LogPosition { term: 1, index: 1 };

    fn apply(state: &mut ClusterState, time_ms: u64, change: Change) -> Outcome {
        state.apply(AT, &Command { time_ms, change })
    }

    fn invite(state: &mut ClusterState, time_ms: u64, controller: u64) -> Result<u64, TokenRefusal> {
        let peer = "https://10.0.0.4:7001".parse().unwrap();
        let invitation = Invitation::new(id(controller), peer, [1; 32], Opener([2; 32]), time_ms + 100);
        let token = TokenId::from_u128(controller.into());
        match apply(state, time_ms, Change::Invite(token, invitation.into())) {
            Outcome::TokenCreated(created) => created,
            other => panic!("{other}"),
        }
    }

    fn redeem(state: &mut ClusterState, time_ms: u64, controller: u128, secret: u8, host: u8) -> Outcome {
        let redemption = Redemption {
            id: TokenId::from_u128(controller),
            secret_sha256: [secret; 32],
            subject: "any".parse().unwrap(),
            key_sha256: [host; 32],
        };
        apply(state, time_ms, Change::RedeemToken(redemption))
    }

    fn of_three() -> ClusterState {
        let mut state = ClusterState::default();
        state.apply_membership(AT, membership(&[&[1, 2, 3]], &[]));
        state
    }

    #[test]
    fn invitation_works_for_one_host_until_it_expires_or_is_revoked() {
        let mut state = of_three();
        (4..=6).for_each(|controller| _ = invite(&mut state, 0, controller).unwrap());
        apply(&mut state, 0, Change::RevokeToken(TokenId::from_u128(6)));
        for (time_ms, controller, secret, host, expected) in [
            (0, 6, 1, 1, Err(TokenRefusal::Expired)),
            (0, 4, 9, 1, Err(TokenRefusal::WrongSecret)),
            (99, 4, 1, 1, Ok(RedemptionKind::First)),
            (100, 5, 1, 1, Err(TokenRefusal::Expired)),
            (100, 4, 1, 2, Err(TokenRefusal::Used)),
            (3_600_098, 4, 1, 1, Ok(RedemptionKind::Again)),
            (3_600_099, 4, 1, 1, Err(TokenRefusal::Expired)),
        ] {
            let outcome = redeem(&mut state, time_ms, controller, secret, host);
            assert_eq!(outcome, Outcome::TokenRedeemed(expected), "{controller} at {time_ms}");
        }
    }

    #[test]
    fn no_id_is_invited_twice_and_few_at_a_time() {
        let (mut state, beyond) = (of_three(), 4 + INVITATIONS_MAX as u64);
        (4..beyond).for_each(|controller| _ = invite(&mut state, 0, controller).unwrap());
        assert_eq!(invite(&mut state, 99, beyond), Err(TokenRefusal::Full));
        assert_eq!(invite(&mut state, 100, 4), Err(TokenRefusal::Exists));
        assert_eq!(invite(&mut state, 100, beyond + 1), Err(TokenRefusal::Exists));
        assert_eq!(invite(&mut state, 100, beyond), Ok(200));
        assert_eq!((state.invitations.len(), state.next_id()), (1, id(beyond + 1)));
    }

    #[test]
    fn demoted_member_is_not_promoted_again() {
        let mut state = of_three();
        for controller in 4..=6 {
            invite(&mut state, 0, controller).unwrap();
        }
        _ = [4, 5].map(|controller| redeem(&mut state, 0, controller, 1, 1));
        state.apply_membership(AT, membership(&[&[1, 2, 3]], &[4, 5, 6]));
        assert_eq!(state.open_invitations(0).count(), 0);
        invite(&mut state, u64::MAX / 2, 7).unwrap();
        assert_eq!(state.invited_learners(), [4, 5].map(id));
        state.apply_membership(AT, membership(&[&[1, 2, 3, 4]], &[5, 6]));
        state.apply_membership(AT, membership(&[&[1, 2, 3]], &[4, 5, 6]));
        assert_eq!(state.invited_learners(), [id(5)]);
    }

    #[test]
    fn an_invitation_promotes_only_its_own_learner_and_only_once() {
        let mut state = of_three();
        for controller in 4..=6 {
            invite(&mut state, 0, controller).unwrap();
        }
        redeem(&mut state, 0, 4, 1, 1);
        redeem(&mut state, 0, 6, 1, 1);
        state.apply_membership(AT, membership(&[&[1, 2, 3]], &[4, 5]));
        assert_eq!(state.promotion_of(id(4)), Some(TokenId::from_u128(4)));
        assert_eq!(state.promotion_of(id(5)), None, "it has not used its invitation");
        assert_eq!(state.promotion_of(id(6)), None, "it is no member yet");
        state.apply_membership(AT, membership(&[&[1, 2, 3, 4]], &[5]));
        assert_eq!(state.promotion_of(id(4)), None);
    }

    #[test]
    fn an_invitation_is_spent_after_its_expiry_or_its_promotion() {
        let mut state = of_three();
        let [used, unused] = [4, 5].map(TokenId::from_u128);
        invite(&mut state, 0, 4).unwrap();
        invite(&mut state, 0, 5).unwrap();
        redeem(&mut state, 0, 4, 1, 1);
        state.apply_membership(AT, membership(&[&[1, 2, 3]], &[4]));
        assert_eq!(state.spent_invitations(99), []);
        assert_eq!(state.spent_invitations(100), [unused]);
        state.apply_membership(AT, membership(&[&[1, 2, 3, 4]], &[]));
        assert_eq!(state.spent_invitations(99), [used]);
        apply(&mut state, 0, Change::RevokeToken(used));
        assert_eq!(state.spent_invitations(100), [unused], "a revoked one holds no secret");
    }

    #[test]
    fn promotions_end_at_an_odd_number_of_voters() {
        let ready = [4, 5, 6].map(id);
        let counts = [(2, 0), (2, 3), (3, 1), (3, 3)].map(|(voters, count)| promoted(voters, &ready[..count]).len());
        assert_eq!(counts, [0, 1, 0, 2]);
    }
}
