//! Limits that only a large state reaches. These tests are slow and run last, so that most mutants never get here.

use crate::identity::ids::{RouterId, TokenId};
use crate::identity::principal::RoleKind;
use crate::replicated::command::{BANNED_ROUTERS_MAX, Change, Command, CommandRefusal, Outcome};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::state::{ClusterState, LogPosition};
use crate::replicated::token::{TOKEN_TTL_MS_MIN, Token, TokenRefusal};

#[test]
fn a_cluster_bans_at_most_100_000_routers() {
    let mut state = ClusterState::default();
    let router = |n: usize| RouterId::new(format!("edge-{n}")).unwrap();
    state.banned.extend((1..BANNED_ROUTERS_MAX).map(router));
    let mut apply = |change| state.apply(LogPosition { term: 1, index: 1 }, &Command { time_ms: 0, change });
    assert_eq!(apply(Change::Ban(router(0))), Outcome::Banned { existed: false });
    let full = Outcome::Refused(CommandRefusal::BansFull);
    assert_eq!(apply(Change::Ban(router(BANNED_ROUTERS_MAX))), full);
    assert_eq!(
        apply(Change::Ban(router(7))),
        Outcome::Banned { existed: false },
        "it is banned already"
    );
    assert_eq!(apply(Change::Allow(router(7))), Outcome::Allowed { existed: true });
    assert_eq!(
        apply(Change::Ban(router(BANNED_ROUTERS_MAX))),
        Outcome::Banned { existed: false }
    );
}

#[test]
fn tokens_lift_the_bans_of_at_most_100_000_routers() {
    let router = |n: usize| RouterId::new(n.to_string()).unwrap();
    let state = ClusterState {
        level: Some(FeatureLevel::FIVE),
        banned: [0, 1].map(router).into(),
        certified_since_s: (1..=BANNED_ROUTERS_MAX).map(|n| (router(n), 1)).collect(),
        ..ClusterState::default()
    };
    let (id, role, ttl_ms) = (TokenId::from_u128(1), RoleKind::Router, TOKEN_TTL_MS_MIN);
    let judge = |subject| {
        state.judge_token(
            &Token {
                id,
                secret_sha256: [7; 32],
                role,
                subject,
                ttl_ms,
                uses: None,
                lasting: None,
                ca_sha256: Vec::new(),
            },
            0,
        )
    };
    assert_eq!([0, 1].map(router).map(judge), [Err(TokenRefusal::Banned), Ok(())]);
}
