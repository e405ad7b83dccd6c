//! Sets the applied time back after a wrong clock advanced it.
//!
//! Without a reset, the applied time would stand still until the wrong date, and join tokens would not expire before
//! then.
//!
//! Terms: applied time in `domain/replicated/command.rs`.

use super::ClusterState;
use crate::replicated::command::{CommandRefusal, Outcome};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::token::TOKEN_TTL_MS_MAX;

impl ClusterState {
    /// Checks whether [`Change::ResetTime`](crate::command::Change::ResetTime) would be accepted now.
    pub fn judge_time_reset(&self) -> Result<(), CommandRefusal> {
        self.require_level(FeatureLevel::FOUR)
    }

    /// Sets the applied time to `time_ms`. If that is earlier, each token and invitation keeps its remaining lifetime,
    /// so that none is valid for longer than intended. Tokens that expired according to the wrong time are deleted.
    pub(super) fn reset_time(&mut self, time_ms: u64) -> Outcome {
        if let Err(refusal) = self.judge_time_reset() {
            return Outcome::Refused(refusal);
        }
        let before_ms = self.time_ms;
        if time_ms >= before_ms {
            self.time_ms = time_ms;
            return Outcome::TimeReset { before_ms };
        }
        self.time_ms = time_ms;
        self.drop_ended_tokens(before_ms);
        for lasting in self.tokens.values_mut().filter_map(|token| token.lasting.as_mut()) {
            lasting.rule.created_ms = lasting.rule.created_ms.min(time_ms);
        }
        let expiring = self
            .tokens
            .values_mut()
            .filter(|token| token.lasting.is_none() && !token.is_revoked());
        let token_expiries = expiring.map(|token| &mut token.expires_ms);
        let invitation_expiries = self
            .invitations
            .values_mut()
            .map(|invitation| &mut invitation.expires_ms);
        for expires_ms in token_expiries.chain(invitation_expiries) {
            let left_ms = expires_ms.saturating_sub(before_ms).min(TOKEN_TTL_MS_MAX);
            *expires_ms = time_ms.saturating_add(left_ms);
        }
        // A router that enrolled again after a ban needs a certificate from this time or later. A time in the future
        // would lock it out.
        for since_s in self.certified_since_s.values_mut() {
            *since_s = (*since_s).min(time_ms / 1_000);
        }
        self.routers.limit_times(time_ms);
        Outcome::TimeReset { before_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ids::{BootId, RouterId, TokenId};
    use crate::identity::principal::{Role, RoleKind};
    use crate::negotiation::ProtocolRange;
    use crate::replicated::command::{Change, Command, Registration};
    use crate::replicated::state::LogPosition;
    use crate::replicated::token::{Redemption, RedemptionKind, Token, TokenRefusal};

    const MINUTE: u64 = 60_000;
    const NOW: u64 = 1_790_000_000_000;
    /// A time that a clock without a battery may show.
    const YEAR_2096: u64 = 3_976_214_400_000;

    fn token(n: u128) -> Token {
        let subject = RouterId::new("edge-7").unwrap();
        Token {
            id: TokenId::from_u128(n),
            secret_sha256: [7; 32],
            role: RoleKind::Router,
            subject,
            ttl_ms: MINUTE,
            uses: None,
            lasting: None,
            ca_sha256: Vec::new(),
        }
    }

    fn redeemed(state: &ClusterState, n: u128, now_ms: u64) -> Result<RedemptionKind, TokenRefusal> {
        let Token {
            id,
            secret_sha256,
            subject,
            ..
        } = token(n);
        let redemption = Redemption {
            id,
            secret_sha256,
            subject,
            key_sha256: [1; 32],
        };
        state.judge_redemption(&redemption, state.time_ms.max(now_ms))
    }

    fn apply(state: &mut ClusterState, time_ms: u64, change: Change) -> Outcome {
        state.apply(LogPosition { term: 1, index: 1 }, &Command { time_ms, change })
    }

    fn register(state: &mut ClusterState, time_ms: u64) {
        let registration = Registration {
            router: RouterId::new("edge-7").unwrap(),
            boot: BootId::from_u128(1),
            sequence: 1,
            software_version: "1".into(),
            protocols: ProtocolRange::SUPPORTED,
            labels: Default::default(),
            keys: Vec::new(),
        };
        apply(state, time_ms, Change::Register(vec![registration.into()]));
    }

    /// A leader's clock shows 2096 for one entry, and the correct time afterwards.
    fn after_a_wrong_clock(level: FeatureLevel) -> ClusterState {
        let mut state = ClusterState {
            level: Some(level),
            ..ClusterState::default()
        };
        register(&mut state, YEAR_2096);
        assert!(matches!(
            apply(&mut state, NOW, Change::CreateToken(token(1))),
            Outcome::TokenCreated(Ok(_))
        ));
        state
    }

    #[test]
    fn token_expires_after_a_time_reset() {
        let mut state = after_a_wrong_clock(FeatureLevel::FOUR);
        let month_later = NOW + 31 * 24 * 60 * MINUTE;
        assert_eq!(
            redeemed(&state, 1, month_later),
            Ok(RedemptionKind::First),
            "this is what the reset is for"
        );

        let reset = apply(&mut state, YEAR_2096, Change::ResetTime { time_ms: NOW });
        assert_eq!(
            (reset, state.time_ms),
            (Outcome::TimeReset { before_ms: YEAR_2096 }, NOW)
        );
        assert_eq!(redeemed(&state, 1, NOW + MINUTE - 1), Ok(RedemptionKind::First));
        assert_eq!(redeemed(&state, 1, NOW + MINUTE), Err(TokenRefusal::Expired));
        assert_eq!(
            state.routers.iter().map(|record| record.history.updated_ms).max(),
            Some(NOW)
        );
        apply(
            &mut state,
            NOW + MINUTE,
            Change::Forget(RouterId::new("edge-7").unwrap()),
        );
        assert_eq!(state.time_ms, NOW + MINUTE, "time goes on");
    }

    #[test]
    fn unbanned_router_is_not_locked_out_after_a_time_reset() {
        let mut state = after_a_wrong_clock(FeatureLevel::FIVE);
        let router = RouterId::new("edge-7").unwrap();
        state.certified_since_s.insert(router.clone(), YEAR_2096 / 1_000);
        apply(&mut state, NOW, Change::ResetTime { time_ms: NOW });
        assert!(
            state
                .identity_status(&Role::Router(router.clone()), Some(NOW / 1_000 - 1))
                .replaced
        );
        assert!(!state.identity_status(&Role::Router(router), Some(NOW / 1_000)).replaced);
    }

    #[test]
    fn expired_token_stays_expired_after_a_time_reset() {
        let mut state = after_a_wrong_clock(FeatureLevel::FOUR);
        register(&mut state, YEAR_2096 + MINUTE);
        apply(&mut state, NOW, Change::Forget(RouterId::new("edge-7").unwrap()));
        assert_eq!(redeemed(&state, 1, NOW), Err(TokenRefusal::Expired));
        apply(&mut state, NOW, Change::ResetTime { time_ms: NOW });
        assert_eq!(redeemed(&state, 1, NOW), Err(TokenRefusal::Unknown));
    }

    #[test]
    fn time_reset_to_a_later_time_advances_the_time() {
        let mut state = ClusterState {
            level: Some(FeatureLevel::FOUR),
            time_ms: NOW,
            ..ClusterState::default()
        };
        apply(&mut state, NOW, Change::CreateToken(token(1)));
        apply(&mut state, NOW, Change::ResetTime { time_ms: NOW + 1 });
        assert_eq!(
            (state.time_ms, state.tokens.values().next().unwrap().expires_ms),
            (NOW + 1, NOW + MINUTE)
        );
    }

    #[test]
    fn rejects_time_reset_below_feature_level_4() {
        let mut state = after_a_wrong_clock(FeatureLevel::THREE);
        let refused = Outcome::Refused(CommandRefusal::BelowLevel {
            needs: FeatureLevel::FOUR,
        });
        assert_eq!(apply(&mut state, NOW, Change::ResetTime { time_ms: NOW }), refused);
        assert_eq!(state.time_ms, YEAR_2096);
    }
}
