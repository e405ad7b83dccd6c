//! Who may return with a lapsed certificate, and what operators see.

use super::grace::{CertificateStanding, GracePolicy, GraceRefusal};
use super::*;
use crate::identity::ids::{BootId, RouterId, TokenId};
use crate::identity::principal::RoleKind;
use crate::negotiation::ProtocolRange;
use crate::replicated::command::{Change, Command, Registration};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::state::{ClusterState, LogPosition};
use crate::replicated::token::{Redemption, Token, TokenRefusal};

const DAY: u64 = 86_400;
const ISSUER: u64 = 7;

fn router() -> RouterId {
    RouterId::new("edge-7").unwrap()
}

fn certificate(key: u8, day: u64) -> RouterCertificate {
    RouterCertificate::new([key; 32], day * DAY, (day + 90) * DAY, ISSUER)
}

fn apply(state: &mut ClusterState, day: u64, change: Change) {
    let time_ms = day * DAY * 1_000;
    state.apply(LogPosition { term: 1, index: 1 }, &Command { time_ms, change });
}

fn register(state: &mut ClusterState, day: u64) {
    let registration = Registration {
        router: router(),
        boot: BootId::from_u128(day.into()),
        sequence: 1,
        software_version: "1".into(),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    apply(state, day, Change::Register(vec![registration.into()]));
}

fn note(state: &mut ClusterState, certificate: RouterCertificate, upkeep: Upkeep) {
    let notes = RouterNotes::new(Some(certificate), upkeep, 0);
    apply(state, 0, Change::NoteRouters([(router(), notes)].into()));
}

/// A router that has registered on day 1.
fn registered() -> ClusterState {
    let mut state = ClusterState {
        level: Some(FeatureLevel::SEVEN),
        ..ClusterState::default()
    };
    register(&mut state, 1);
    state
}

fn policy(day: u64) -> GracePolicy {
    GracePolicy {
        now_s: day * DAY,
        grace_s: 365 * DAY,
        issuers: vec![ISSUER],
        former_issuers: Vec::new(),
    }
}

fn renews(state: &ClusterState, day: u64, key: u8, is_former: bool) -> Result<(), GraceRefusal> {
    policy(day).renews(state, &Lapsed::new(router(), certificate(key, 1), is_former), [key; 32])
}

/// Creates a token, and redeems it if that is allowed.
fn enroll(state: &mut ClusterState, day: u64, key: u8, is_shared: bool) -> Result<(), TokenRefusal> {
    let (id, secret_sha256) = (TokenId::from_u128(u128::from(day) << 8 | u128::from(key)), [7; 32]);
    let token = Token {
        id,
        secret_sha256,
        role: RoleKind::Router,
        subject: router(),
        ttl_ms: 60_000,
        uses: std::num::NonZeroU32::new(is_shared.into()),
        lasting: None,
        ca_sha256: Vec::new(),
    };
    apply(state, day, Change::CreateToken(token));
    let redemption = Redemption {
        id,
        secret_sha256,
        subject: router(),
        key_sha256: [key; 32],
    };
    state.judge_redemption(&redemption, state.time_ms)?;
    apply(state, day, Change::RedeemToken(redemption));
    Ok(())
}

#[test]
fn grace_is_for_the_last_key_of_a_registered_router() {
    let mut state = registered();
    note(&mut state, certificate(1, 1), Upkeep::Unknown);
    register(&mut state, 2);
    assert_eq!([false, true].map(|former| renews(&state, 456, 1, former)), [Ok(()); 2]);
    assert_eq!(renews(&state, 457, 1, false), Err(GraceRefusal::GraceOver));
    assert_eq!(GraceRefusal::GraceOver.code(), "grace_over");
    assert_eq!(renews(&state, 99, 2, true), Err(GraceRefusal::CertificateSuperseded));
    let lapsed = Lapsed::new(router(), certificate(1, 1), false);
    assert_eq!(policy(99).renews(&state, &lapsed, [2; 32]), Err(GraceRefusal::OtherKey));
    for (change, refusal) in [
        (Change::Forget(router()), GraceRefusal::NotRegistered),
        (Change::Ban(router()), GraceRefusal::Banned),
    ] {
        let mut state = state.clone();
        apply(&mut state, 3, change);
        assert_eq!(renews(&state, 99, 1, false), Err(refusal));
    }
}

#[test]
fn enrolment_ends_the_grace_of_earlier_certificates() {
    let mut state = registered();
    enroll(&mut state, 20, 2, false).unwrap();
    note(&mut state, certificate(1, 1), Upkeep::Unknown);
    assert_eq!(renews(&state, 99, 1, false), Err(GraceRefusal::CertificateSuperseded));
    note(&mut state, certificate(2, 19), Upkeep::Unknown);
    let known = state.routers.get(router()).unwrap().notes.certificate;
    assert_eq!(known, Some(certificate(2, 19)), "the issuer's clock may be behind");

    enroll(&mut state, 30, 3, false).unwrap();
    note(&mut state, certificate(4, 31), Upkeep::Unknown);
    assert_eq!(renews(&state, 99, 4, false), Ok(()), "a later key may be made by hand");
}

#[test]
fn only_a_later_certificate_replaces_the_known_one() {
    let known = certificate(1, 5);
    for key in [1, 2] {
        let replaces = [4, 5, 6].map(|day| certificate(key, day).replaces(&known));
        assert_eq!(replaces, [false, false, true], "key {key}");
    }
}

#[test]
fn unknown_key_has_grace_only_if_no_other_host_has_registered() {
    let mut state = registered();
    assert_eq!(renews(&state, 99, 1, false), Ok(()));
    assert_eq!(renews(&state, 99, 1, true), Err(GraceRefusal::CertificateSuperseded));
    register(&mut state, 92);
    assert_eq!(renews(&state, 99, 1, false), Err(GraceRefusal::CertificateSuperseded));
}

#[test]
fn shared_token_enrolls_a_registered_router_only_with_its_key() {
    let mut state = registered();
    note(&mut state, certificate(1, 1), Upkeep::Unknown);
    assert_eq!(enroll(&mut state, 500, 2, true), Err(TokenRefusal::IdTaken));
    assert_eq!(enroll(&mut state, 500, 1, true), Ok(()));
}

#[test]
fn forgotten_id_is_free_for_a_shared_token_from_level_7() {
    for was_shared in [false, true] {
        let forgotten = |level| {
            let mut state = ClusterState {
                level: Some(level),
                ..ClusterState::default()
            };
            enroll(&mut state, 1, 1, was_shared).unwrap();
            register(&mut state, 1);
            apply(&mut state, 1, Change::Forget(router()));
            state
        };
        assert_eq!(
            enroll(&mut forgotten(FeatureLevel::SIX), 1, 2, true),
            Err(TokenRefusal::IdTaken)
        );
        let mut state = forgotten(FeatureLevel::SEVEN);
        assert_eq!(state.tokens.len(), usize::from(was_shared), "a shared token stays");
        assert_eq!(enroll(&mut state, 1, 2, true), Ok(()));
    }
}

#[test]
fn standing_follows_the_time_and_the_issuers() {
    use CertificateStanding::{Expired, Expiring, Renewable, Untrusted, Valid};
    let of = |upkeep, policy: &GracePolicy, is_connected| {
        let mut state = registered();
        note(&mut state, certificate(1, 1), upkeep);
        let record = state.routers.get(router()).unwrap();
        policy.standing(&record, is_connected).unwrap().0
    };
    let away = |upkeep| [77, 78, 91, 92, 443, 457].map(|day| of(upkeep, &policy(day), false));
    assert_eq!(
        away(Upkeep::Manual),
        [Valid, Expiring, Expiring, Expired, Expired, Expired]
    );
    assert_eq!(
        away(Upkeep::Follows(0)),
        [Valid, Valid, Valid, Renewable, Expiring, Expired]
    );
    assert_eq!(of(Upkeep::Manual, &policy(92), true), Valid);
    let mut rotated = policy(2);
    rotated.former_issuers = std::mem::take(&mut rotated.issuers);
    let both = |policy| [Upkeep::Manual, Upkeep::Follows(0)].map(|upkeep| of(upkeep, policy, true));
    assert_eq!(both(&rotated), [Untrusted, Renewable]);
    let dropped = GracePolicy::default();
    assert_eq!(both(&dropped), [Untrusted; 2]);
}

#[test]
fn short_certificate_is_expiring_in_its_last_sixth() {
    let standing = |not_after_s, day| {
        let mut state = registered();
        note(
            &mut state,
            RouterCertificate::new([1; 32], 0, not_after_s, ISSUER),
            Upkeep::Manual,
        );
        let found = policy(day).standing(&state.routers.get(router()).unwrap(), false);
        found.map(|(standing, _)| standing)
    };
    assert_eq!(standing(12 * DAY, 10), Some(CertificateStanding::Valid));
    assert_eq!(standing(12 * DAY, 11), Some(CertificateStanding::Expiring));
    assert_eq!(standing(0, 11), None, "its end is not known");
}
