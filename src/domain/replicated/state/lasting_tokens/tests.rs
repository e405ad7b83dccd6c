//! Tests which routers belong to a lasting token, through the commands of the log.

use super::*;
use crate::identity::ids::{BootId, TokenId};
use crate::identity::principal::RoleKind;
use crate::negotiation::ProtocolRange;
use crate::recovery::without_stale_grants;
use crate::replicated::command::{Change, Command, Outcome, Registration};
use crate::replicated::state::LogPosition;
use crate::replicated::token::{NEVER_MS, REVOKED_TOKENS_MAX, TokenRefusal};

const HOUR: u64 = 3_600_000;
const LASTING: TokenId = TokenId::from_u128(1);
const ORDINARY: TokenId = TokenId::from_u128(2);

fn router(id: &str) -> RouterId {
    RouterId::new(id).unwrap()
}

fn cluster() -> ClusterState {
    ClusterState {
        level: Some(FeatureLevel::TEN),
        ..ClusterState::default()
    }
}

/// Each entry is a second after the one before.
fn apply(state: &mut ClusterState, change: Change) -> Outcome {
    let time_ms = state.time_ms + 1_000;
    state.apply(LogPosition { term: 1, index: 1 }, &Command { time_ms, change })
}

fn ordinary_token() -> Token {
    Token {
        id: ORDINARY,
        secret_sha256: [7; 32],
        role: RoleKind::Router,
        subject: router("auto-"),
        ttl_ms: HOUR,
        uses: 2.try_into().ok(),
        lasting: None,
        ca_sha256: Vec::new(),
    }
}

/// For two routers, which are forgotten after six hours.
fn lasting_token(created_ms: u64) -> Token {
    Token {
        id: LASTING,
        ttl_ms: 0,
        lasting: Some(LastingRule {
            created_ms,
            forget_after_ms: (6 * HOUR).try_into().ok(),
        }),
        ..ordinary_token()
    }
}

fn create(state: &mut ClusterState, token: Token) {
    let outcome = apply(state, Change::CreateToken(token));
    assert!(matches!(outcome, Outcome::TokenCreated(Ok(_))), "{outcome}");
}

fn enroll(state: &mut ClusterState, id: TokenId, name: &str) -> Result<(), TokenRefusal> {
    let redemption = Redemption {
        id,
        secret_sha256: [7; 32],
        subject: router(name),
        key_sha256: [1; 32],
    };
    match apply(state, Change::RedeemToken(redemption)) {
        Outcome::TokenRedeemed(outcome) => outcome.map(drop),
        other => panic!("{other}"),
    }
}

fn register(state: &mut ClusterState, name: &str) {
    let registration = Registration {
        router: router(name),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: String::new(),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    apply(state, Change::Register(vec![registration.into()]));
}

fn to_be_forgotten(state: &ClusterState) -> Vec<&str> {
    let rules = state.forget_rules();
    let ruled = state
        .routers
        .iter()
        .filter(|record| rules.forget_after_ms(record).is_some());
    ruled.map(|record| record.router).collect()
}

#[test]
fn only_a_lasting_token_gets_its_uses_back() {
    for end in [Change::Forget, Change::Ban] {
        for (token, expected) in [
            (lasting_token(0), Ok(())),
            (ordinary_token(), Err(TokenRefusal::Exhausted)),
        ] {
            let mut state = cluster();
            let id = token.id;
            create(&mut state, token);
            enroll(&mut state, id, "auto-1").unwrap();
            register(&mut state, "auto-1");
            enroll(&mut state, id, "auto-2").unwrap();
            assert_eq!(enroll(&mut state, id, "auto-3"), Err(TokenRefusal::Exhausted));
            assert_eq!(
                enroll(&mut state, id, "auto-2"),
                Ok(()),
                "a repeated request needs no use"
            );
            apply(&mut state, end(router("auto-1")));
            assert_eq!(enroll(&mut state, id, "auto-3"), expected);
        }
    }
}

#[test]
fn forgotten_router_that_returns_takes_a_use_again() {
    let mut state = cluster();
    create(&mut state, lasting_token(0));
    enroll(&mut state, LASTING, "auto-1").unwrap();
    enroll(&mut state, LASTING, "auto-2").unwrap();
    apply(&mut state, Change::Forget(router("auto-1")));
    register(&mut state, "auto-1");
    assert_eq!(enroll(&mut state, LASTING, "auto-3"), Err(TokenRefusal::Exhausted));
}

#[test]
fn rule_spares_earlier_routers_and_other_prefixes() {
    let mut state = cluster();
    register(&mut state, "auto-registered");
    create(&mut state, ordinary_token());
    enroll(&mut state, ORDINARY, "auto-enrolled").unwrap();
    let created_ms = state.time_ms;
    create(&mut state, lasting_token(created_ms));
    enroll(&mut state, LASTING, "auto-1").unwrap();
    for name in ["auto-enrolled", "auto-1", "auto-", "auto", "edge-1"] {
        register(&mut state, name);
    }
    assert_eq!(to_be_forgotten(&state), ["auto-", "auto-1"]);
    assert_eq!(state.used(&state.tokens[&LASTING]), 2);
    apply(&mut state, Change::RevokeToken(LASTING));
    assert_eq!(to_be_forgotten(&state), [""; 0]);
}

#[test]
fn token_that_is_stored_again_has_its_routers_back() {
    let mut state = cluster();
    register(&mut state, "auto-earlier");
    create(&mut state, ordinary_token());
    enroll(&mut state, ORDINARY, "auto-slow").unwrap();
    let token = lasting_token(state.time_ms);
    create(&mut state, token.clone());
    register(&mut state, "auto-slow");
    enroll(&mut state, LASTING, "auto-1").unwrap();
    register(&mut state, "auto-1");
    let mut state = without_stale_grants(state);
    assert_eq!(enroll(&mut state, LASTING, "auto-2"), Err(TokenRefusal::Unknown));
    create(&mut state, token);
    assert_eq!(to_be_forgotten(&state), ["auto-1"]);
    assert_eq!(enroll(&mut state, LASTING, "auto-2"), Ok(()));
    assert_eq!(enroll(&mut state, LASTING, "auto-3"), Err(TokenRefusal::Exhausted));
}

#[test]
fn lasting_token_outlasts_the_years_and_a_time_reset() {
    let mut state = cluster();
    state.time_ms = 1_000_000 * HOUR;
    create(&mut state, lasting_token(u64::MAX));
    apply(&mut state, Change::ResetTime { time_ms: HOUR });
    assert_eq!(state.tokens[&LASTING].expires_ms, NEVER_MS);
    register(&mut state, "auto-1");
    assert_eq!(to_be_forgotten(&state), ["auto-1"]);
    state.time_ms += 100_000 * HOUR;
    assert_eq!(enroll(&mut state, LASTING, "auto-2"), Ok(()));
}

fn cluster_at(level: FeatureLevel) -> ClusterState {
    let mut state = cluster();
    state.level = Some(level);
    create(&mut state, lasting_token(0));
    state
}

fn own_token(name: &str) -> Token {
    Token {
        subject: router(name),
        uses: None,
        ..ordinary_token()
    }
}

#[test]
fn router_with_another_token_is_not_the_groups_from_level_11_on() {
    for token in [own_token("auto-admin"), ordinary_token()] {
        for (level, expected) in [(FeatureLevel::TEN, vec!["auto-admin"]), (FeatureLevel::ELEVEN, vec![])] {
            let mut state = cluster_at(level);
            create(&mut state, token.clone());
            enroll(&mut state, ORDINARY, "auto-admin").unwrap();
            register(&mut state, "auto-admin");
            assert_eq!(to_be_forgotten(&state), expected);
            assert_eq!(state.used(&state.tokens[&LASTING]), expected.len());

            let mut recovered = without_stale_grants(state);
            create(&mut recovered, lasting_token(0));
            assert_eq!(to_be_forgotten(&recovered), expected);
        }
    }
}

#[test]
fn token_for_a_router_that_would_be_forgotten_needs_level_11() {
    let mut state = cluster_at(FeatureLevel::TEN);
    let needs = FeatureLevel::ELEVEN;
    let refusal = Err(CommandRefusal::BelowLevel { needs });
    assert_eq!(state.judge_overlap(&own_token("auto-admin")), refusal);
    assert_eq!(state.judge_overlap(&own_token("admin")), Ok(()));
    register(&mut state, "auto-1");
    assert_eq!(state.judge_overlap(&own_token("auto-1")), Ok(()));
    assert_eq!(cluster_at(needs).judge_overlap(&own_token("auto-admin")), Ok(()));
}

#[test]
fn id_of_a_forgotten_permanent_router_can_join_the_group() {
    let mut state = cluster_at(FeatureLevel::ELEVEN);
    create(&mut state, own_token("auto-1"));
    enroll(&mut state, ORDINARY, "auto-1").unwrap();
    apply(&mut state, Change::Forget(router("auto-1")));
    enroll(&mut state, LASTING, "auto-1").unwrap();
    apply(&mut state, Change::Forget(router("auto-1")));
    register(&mut state, "auto-1");
    assert_eq!(to_be_forgotten(&state), ["auto-1"]);
}

#[test]
fn router_that_enrolls_before_the_token_is_stored_again_is_spared() {
    let mut state = without_stale_grants(cluster_at(FeatureLevel::ELEVEN));
    create(&mut state, own_token("auto-admin"));
    enroll(&mut state, ORDINARY, "auto-admin").unwrap();
    register(&mut state, "auto-admin");
    register(&mut state, "auto-1");
    create(&mut state, lasting_token(0));
    assert_eq!(to_be_forgotten(&state), ["auto-1"]);
}

#[test]
fn spared_routers_stay_spared_when_their_names_reach_the_limit() {
    let mut state = cluster_at(FeatureLevel::ELEVEN);
    create(&mut state, ordinary_token());
    enroll(&mut state, ORDINARY, "auto-a").unwrap();
    register(&mut state, "auto-a");
    let lasting = state.tokens.get_mut(&LASTING).unwrap().lasting.as_mut().unwrap();
    lasting
        .spared
        .extend((1..SPARED_MAX).map(|number| router(&format!("auto-{number}"))));
    enroll(&mut state, ORDINARY, "auto-b").unwrap();
    register(&mut state, "auto-b");
    assert_eq!(state.tokens[&LASTING].lasting.as_ref().unwrap().spared.len(), 1);
    assert_eq!(to_be_forgotten(&state), [""; 0]);
}

#[test]
fn revoked_token_is_never_stored_again() {
    let later_events: [fn(ClusterState) -> ClusterState; 3] = [
        without_stale_grants,
        |mut state| {
            create(&mut state, own_token("other"));
            state
        },
        |mut state| {
            apply(&mut state, Change::ResetTime { time_ms: 1 });
            state
        },
    ];
    let shared = Token {
        id: TokenId::from_u128(3),
        ..ordinary_token()
    };
    for token in [lasting_token(0), shared] {
        let mut state = cluster();
        state.level = Some(FeatureLevel::ELEVEN);
        create(&mut state, token.clone());
        assert_eq!(without_stale_grants(state.clone()).judge_token(&token, 0), Ok(()));
        apply(&mut state, Change::RevokeToken(token.id));
        for event in later_events {
            let later = without_stale_grants(event(state.clone()));
            assert_eq!(later.judge_token(&token, 0), Err(TokenRefusal::Exists));
            assert_eq!(later.unrevoked_token_count(), 0);
        }
    }
}

#[test]
fn level_10_drops_a_revoked_token_as_older_builds_do() {
    let mut state = cluster_at(FeatureLevel::TEN);
    apply(&mut state, Change::RevokeToken(LASTING));
    create(&mut state, ordinary_token());
    assert!(state.tokens.keys().eq([&ORDINARY]));
}

#[test]
fn only_the_newest_revoked_tokens_are_remembered() {
    let mut state = cluster_at(FeatureLevel::ELEVEN);
    apply(&mut state, Change::RevokeToken(LASTING));
    for number in 1..=REVOKED_TOKENS_MAX as u64 {
        let mut newer = state.tokens[&LASTING].clone();
        newer.lasting.as_mut().unwrap().rule.created_ms = number;
        state.tokens.insert(TokenId::from_u128(u128::from(number) + 10), newer);
    }
    let remembered = state.revoked_tokens();
    assert_eq!(remembered.len(), REVOKED_TOKENS_MAX);
    assert!(!remembered.contains_key(&LASTING));
}
