//! Creation and redemption of tokens in the replicated state.

use super::*;
use crate::identity::ids::{BootId, TokenId};
use crate::negotiation::ProtocolRange;
use crate::replicated::command::{Change, Command, Outcome, Registration};
use crate::replicated::state::LogPosition;

const MINUTE: u64 = 60_000;

fn router(id: &str) -> RouterId {
    RouterId::new(id).unwrap()
}

fn token(n: u128) -> Token {
    let (id, subject) = (TokenId::from_u128(n), router("edge-7"));
    Token {
        id,
        secret_sha256: [7; 32],
        role: RoleKind::Router,
        subject,
        ttl_ms: 5 * MINUTE,
        uses: None,
        lasting: None,
        ca_sha256: Vec::new(),
    }
}

fn redemption(n: u128) -> Redemption {
    let (id, subject) = (TokenId::from_u128(n), router("edge-7"));
    Redemption {
        id,
        secret_sha256: [7; 32],
        subject,
        key_sha256: [1; 32],
    }
}

fn apply(state: &mut ClusterState, time_ms: u64, change: Change) -> Outcome {
    state.apply(LogPosition { term: 1, index: 1 }, &Command { time_ms, change })
}

fn create(state: &mut ClusterState, time_ms: u64, token: Token) -> Result<(), TokenRefusal> {
    match apply(state, time_ms, Change::CreateToken(token)) {
        Outcome::TokenCreated(outcome) => outcome.map(drop),
        other => panic!("{other}"),
    }
}

fn redeem(state: &mut ClusterState, time_ms: u64, redemption: Redemption) -> Result<RedemptionKind, TokenRefusal> {
    let judged = state.judge_redemption(&redemption, time_ms);
    match apply(state, time_ms, Change::RedeemToken(redemption)) {
        Outcome::TokenRedeemed(outcome) => {
            assert_eq!(outcome, judged, "the leader's check agrees with the applied entry");
            outcome
        }
        other => panic!("{other}"),
    }
}

#[test]
fn token_belongs_to_the_first_key_until_it_expires() {
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    assert_eq!(redeem(&mut state, MINUTE, redemption(1)), Ok(RedemptionKind::First));
    assert_eq!(redeem(&mut state, 2 * MINUTE, redemption(1)), Ok(RedemptionKind::Again));
    let other = Redemption {
        key_sha256: [2; 32],
        ..redemption(1)
    };
    assert_eq!(redeem(&mut state, 2 * MINUTE, other.clone()), Err(TokenRefusal::Used));
    assert_eq!(
        redeem(&mut state, 6 * MINUTE - 1, redemption(1)),
        Ok(RedemptionKind::Again)
    );
    assert_eq!(
        redeem(&mut state, 6 * MINUTE, redemption(1)),
        Err(TokenRefusal::Expired)
    );
    assert_eq!(redeem(&mut state, 6 * MINUTE, other), Err(TokenRefusal::Expired));
}

#[test]
fn client_without_the_secret_learns_nothing() {
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    let mut secret = [7; 32];
    secret[31] ^= 1;
    let guess = Redemption {
        secret_sha256: secret,
        ..redemption(1)
    };
    let wrong = Redemption {
        subject: router("edge-8"),
        ..guess.clone()
    };
    for (time, guess) in [(MINUTE, guess.clone()), (MINUTE, wrong), (99 * MINUTE, guess)] {
        let refusal = redeem(&mut state, time, guess).unwrap_err();
        assert_eq!(refusal, TokenRefusal::WrongSecret);
        let unknown = redeem(&mut state, time, redemption(2)).unwrap_err();
        assert_eq!(unknown, TokenRefusal::Unknown);
        let public = |refusal: TokenRefusal| (refusal.public_code(), refusal.public_message(), refusal.hint());
        assert_eq!(public(refusal), public(unknown));
    }
}

#[test]
fn token_is_valid_only_for_its_router() {
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    let other = Redemption {
        subject: router("edge-8"),
        ..redemption(1)
    };
    assert_eq!(redeem(&mut state, MINUTE, other), Err(TokenRefusal::WrongSubject));
    assert_eq!(
        redeem(&mut state, MINUTE, redemption(1)),
        Ok(RedemptionKind::First),
        "a rejected attempt is free"
    );
    for role in [RoleKind::Controller, RoleKind::Admin] {
        assert_eq!(
            create(&mut state, MINUTE, Token { role, ..token(2) }),
            Err(TokenRefusal::WrongRole)
        );
        // A token of a future build for another role is rejected as well.
        state.tokens.get_mut(&token(1).id).unwrap().role = role;
        assert_eq!(redeem(&mut state, MINUTE, redemption(1)), Err(TokenRefusal::WrongRole));
    }
}

#[test]
fn token_lifetime_is_between_a_minute_and_a_month() {
    let mut state = ClusterState::default();
    for (ttl_ms, outcome) in [
        (MINUTE - 1, Err(TokenRefusal::Lifetime)),
        (TOKEN_TTL_MS_MIN, Ok(())),
        (30 * 24 * 60 * MINUTE, Ok(())),
        (TOKEN_TTL_MS_MAX + 1, Err(TokenRefusal::Lifetime)),
        (u64::MAX, Err(TokenRefusal::Lifetime)),
    ] {
        assert_eq!(
            create(
                &mut state,
                MINUTE,
                Token {
                    ttl_ms,
                    ..token(ttl_ms.into())
                }
            ),
            outcome,
            "{ttl_ms}"
        );
    }
    assert_eq!(
        create(
            &mut state,
            MINUTE,
            Token {
                ttl_ms: TOKEN_TTL_MS_MIN,
                ..token(u128::from(TOKEN_TTL_MS_MIN))
            }
        ),
        Err(TokenRefusal::Exists)
    );
}

#[test]
fn a_cluster_keeps_at_most_10_000_tokens_and_drops_expired_ones() {
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    let record = state.tokens[&token(1).id].clone();
    state
        .tokens
        .extend((3..=TOKENS_MAX as u128).map(|n| (TokenId::from_u128(n), record.clone())));
    create(&mut state, MINUTE, token(2)).unwrap();
    assert_eq!(
        create(&mut state, 6 * MINUTE - 1, token(99_999)),
        Err(TokenRefusal::Full)
    );
    create(&mut state, 6 * MINUTE, token(99_999)).unwrap();
    assert_eq!(state.tokens.len(), 1);
}

#[test]
fn banned_router_loses_its_tokens_and_gets_no_new_ones() {
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    create(
        &mut state,
        MINUTE,
        Token {
            subject: router("edge-8"),
            ..token(2)
        },
    )
    .unwrap();
    apply(&mut state, MINUTE, Change::Ban(router("edge-7")));
    assert_eq!(create(&mut state, MINUTE, token(3)), Err(TokenRefusal::Banned));
    apply(&mut state, MINUTE, Change::Allow(router("edge-7")));
    assert_eq!(redeem(&mut state, MINUTE, redemption(1)), Err(TokenRefusal::Unknown));
    assert_eq!(state.tokens.len(), 1, "the token of another router stays");
    create(&mut state, MINUTE, token(3)).unwrap();
}

#[test]
fn bans_and_tokens_need_every_member_and_raise_the_level() {
    use crate::identity::ids::{ClusterId, ControllerId, Incarnation};
    use crate::list::controller_list::{ClusterIdentity, Epoch};
    use crate::negotiation::ProtocolRange;
    use crate::replicated::feature::Announcement;
    let mut state = ClusterState::default();
    let cluster = ClusterId::from_u128(1);
    let identity = ClusterIdentity {
        cluster,
        epoch: Epoch::FIRST,
        recovery: None,
    };
    apply(
        &mut state,
        0,
        Change::Found {
            identity,
            level: FeatureLevel::ONE,
        },
    );
    let announced = |n, level_max| Announcement {
        controller: ControllerId::new(n).unwrap(),
        incarnation: Incarnation::from_u128(n.into()),
        software_version: "1".into(),
        level_min: FeatureLevel::ONE,
        level_max,
        protocols: ProtocolRange::SUPPORTED,
        start: None,
    };
    for (n, level) in [(1, FeatureLevel::TWO), (2, FeatureLevel::ONE)] {
        state
            .announcements
            .insert(ControllerId::new(n).unwrap(), announced(n, level));
    }
    assert_eq!(create(&mut state, MINUTE, token(1)), Err(TokenRefusal::NotAllUpgraded));
    let refused = Outcome::Refused(crate::replicated::command::CommandRefusal::NotAllUpgraded);
    assert_eq!(apply(&mut state, MINUTE, Change::Ban(router("edge-1"))), refused);
    assert_eq!((state.level, state.banned.len()), (Some(FeatureLevel::ONE), 0));

    let two = ControllerId::new(2).unwrap();
    state.announcements.insert(two, announced(2, FeatureLevel::TWO));
    assert_eq!(
        apply(&mut state, MINUTE, Change::Ban(router("edge-1"))),
        Outcome::Banned { existed: false }
    );
    assert_eq!(state.level, Some(FeatureLevel::TWO));
    create(&mut state, MINUTE, token(1)).unwrap();
}

fn shared(n: u128, uses: usize) -> Token {
    Token {
        subject: router("edge-"),
        uses: (uses as u32).try_into().ok(),
        ..token(n)
    }
}

fn share(state: &mut ClusterState, id: &str, key: u8) -> Result<RedemptionKind, TokenRefusal> {
    redeem(
        state,
        1,
        Redemption {
            subject: router(id),
            key_sha256: [key; 32],
            ..redemption(1)
        },
    )
}

#[test]
fn a_shared_token_serves_its_number_of_routers_with_one_key_each() {
    let state = &mut ClusterState::default();
    create(state, 1, shared(1, 2)).unwrap();
    assert_eq!(share(state, "core-1", 1), Err(TokenRefusal::WrongSubject));
    assert_eq!(share(state, "edge-1", 1), Ok(RedemptionKind::First));
    assert_eq!(share(state, "edge-1", 2), Err(TokenRefusal::Used));
    assert_eq!(share(state, "edge-2", 2), Ok(RedemptionKind::First));
    assert_eq!(share(state, "edge-3", 3), Err(TokenRefusal::Exhausted));
    assert_eq!(share(state, "edge-1", 1), Ok(RedemptionKind::Again));
    assert_eq!(create(state, 1, shared(2, TOKENS_MAX - 1)), Err(TokenRefusal::Full));
}

#[test]
fn a_shared_token_takes_no_identity_and_lifts_no_ban() {
    let state = &mut ClusterState::default();
    create(state, 1, shared(1, 9)).unwrap();
    create(state, 1, token(2)).unwrap();
    assert_eq!(
        share(state, "edge-7", 1),
        Err(TokenRefusal::IdTaken),
        "it has a token of its own"
    );
    share(state, "edge-1", 1).unwrap();
    apply(state, 1, Change::Ban(router("edge-1")));
    assert_eq!(share(state, "edge-1", 1), Err(TokenRefusal::Banned));
    state.level = Some(FeatureLevel::SIX);
    create(
        state,
        1,
        Token {
            subject: router("edge-1"),
            ..token(3)
        },
    )
    .unwrap();
    redeem(
        state,
        1,
        Redemption {
            subject: router("edge-1"),
            key_sha256: [9; 32],
            ..redemption(3)
        },
    )
    .unwrap();
    assert_eq!(
        share(state, "edge-1", 1),
        Err(TokenRefusal::IdTaken),
        "the stolen key stays out"
    );
}

#[test]
fn rejects_a_secret_whose_differences_cancel_out() {
    let state = &mut ClusterState::default();
    create(state, 1, token(1)).unwrap();
    let guess = Redemption {
        secret_sha256: [6; 32],
        ..redemption(1)
    };
    assert_eq!(redeem(state, 1, guess), Err(TokenRefusal::WrongSecret));
}

#[test]
fn a_forgotten_router_keeps_its_use_from_level_9_on() {
    for (level, other_id, users) in [
        (FeatureLevel::EIGHT, Ok(RedemptionKind::First), "edge-2"),
        (FeatureLevel::NINE, Err(TokenRefusal::Exhausted), "edge-1"),
    ] {
        let state = &mut ClusterState::default();
        create(state, 1, shared(1, 1)).unwrap();
        state.level = Some(level);
        share(state, "edge-1", 1).unwrap();
        apply(state, 1, Change::Forget(router("edge-1")));
        assert_eq!(share(state, "edge-1", 2), Ok(RedemptionKind::First));
        assert_eq!(share(state, "edge-1", 1), Err(TokenRefusal::Used));
        apply(state, 1, Change::Forget(router("edge-1")));
        assert_eq!(share(state, "edge-2", 3), other_id);
        let named = Vec::from_iter(state.tokens[&token(1).id].users().map(RouterId::as_str));
        assert_eq!(named, [users]);
    }
}

#[test]
fn only_a_redeemed_id_can_be_released_from_level_7_on() {
    let edge = router("edge-7");
    for (level, is_released) in [
        (FeatureLevel::SIX, false),
        (FeatureLevel::SEVEN, true),
        (FeatureLevel::NINE, true),
    ] {
        for token in [token(1), shared(1, 2)] {
            let state = &mut ClusterState::default();
            create(state, 1, token).unwrap();
            state.level = Some(level);
            assert!(!state.can_release_id(&edge));
            redeem(state, 1, redemption(1)).unwrap();
            assert!(!state.can_release_id(&router("edge-8")));
            apply(state, 1, Change::Forget(router("edge-8")));
            assert_eq!(state.can_release_id(&edge), is_released, "{level:?}");

            apply(state, 1, Change::Forget(edge.clone()));
            assert!(!state.can_release_id(&edge));
            let is_bound = state.tokens.values().any(|token| token.key_of(&edge).is_some());
            assert_eq!(is_bound, !is_released, "{level:?}");
        }
    }
}

#[test]
fn a_certificate_begins_no_earlier_than_the_end_of_a_ban() {
    let mut state = ClusterState::default();
    state.certified_since_s.insert(router("edge-7"), 60);
    assert_eq!(state.certificate_start_ms(&router("edge-7"), 5), MINUTE);
    assert_eq!(state.certificate_start_ms(&router("edge-7"), 2 * MINUTE), 2 * MINUTE);
    assert_eq!(state.certificate_start_ms(&router("edge-8"), 5), 5);
}

#[test]
fn a_redemption_notes_the_key_and_ends_a_ban_at_its_second() {
    let edge = router("edge-7");
    let mut state = ClusterState::default();
    create(&mut state, MINUTE, token(1)).unwrap();
    state.level = Some(FeatureLevel::NINE);
    let registration = Registration {
        router: edge.clone(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: String::new(),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    state.routers.insert(&registration, &Default::default());
    state.banned.insert(edge.clone());
    redeem(&mut state, 61_500, redemption(1)).unwrap();
    let noted = state.routers.get(&edge).unwrap().notes.certificate;
    assert_eq!(noted, Some(RouterCertificate::new([1; 32], 61, 0, 0)));
    assert_eq!(state.certificate_start_ms(&edge, 0), 61_000);
}
