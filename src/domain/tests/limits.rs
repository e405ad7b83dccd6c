//! Tests each limit with the largest value that is allowed and the first that is not.

use crate::fixtures::{Draft, held, member, offer, offered};
use crate::identity::endpoint::{Endpoint, HOST_BYTES_MAX};
use crate::identity::ids::{AdminId, BootId, NAME_BYTES_MAX, RouterId, TokenId};
use crate::identity::principal::{Role, RoleKind};
use crate::list::acceptance::{Held, OfferDecision, Offerer, decide};
use crate::list::controller_list::{
    CONTROLLERS_MAX, Defect, ENDPOINTS_PER_CONTROLLER_MAX, LIST_BYTES_MAX, OfferedList,
};
use crate::list::membership::Membership;
use crate::negotiation::ProtocolRange;
use crate::replicated::access::IdentityStatus;
use crate::replicated::command::{
    BANNED_ADMINS_MAX, Change, Command, CommandRefusal, LABELS_MAX, Outcome, Registration, RegistrationRefusal,
};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::state::{ClusterState, LogPosition};
use crate::replicated::token::{Redemption, TOKEN_TTL_MS_MIN, Token};

fn code(list: OfferedList) -> String {
    match decide(&Held::default(), &offer(list, Offerer::Unidentified)) {
        OfferDecision::Refuse(refusal) => refusal.code().to_owned(),
        other => other.to_string(),
    }
}

#[test]
fn a_list_has_at_most_64_controllers() {
    let all: Vec<u64> = (1..=CONTROLLERS_MAX as u64 + 1).collect();
    let (most, too_many) = (Draft::new(&[&all[..CONTROLLERS_MAX]], &[]), Draft::new(&[&all], &[]));
    assert!(code(offered(&most.list())).starts_with("adopt"));
    assert!(matches!(
        too_many.derive(),
        Err(Defect::TooManyControllers { count: 65 })
    ));
}

#[test]
fn a_controller_has_at_most_8_endpoints() {
    let with = |count: u16| {
        let mut crowded = member(1);
        crowded.router = (1..=count)
            .map(|port| format!("http://10.0.1.1:{port}").parse().unwrap())
            .collect();
        let mut draft = Draft::new(&[&[1]], &[]);
        draft.membership = Membership::new(draft.membership.voter_sets().to_vec(), [crowded]);
        draft.derive()
    };
    let most = u16::try_from(ENDPOINTS_PER_CONTROLLER_MAX).unwrap();
    assert!(with(most).is_ok());
    assert!(matches!(with(most + 1), Err(Defect::TooManyEndpoints { count: 9, .. })));
}

#[test]
fn an_encoded_list_has_at_most_192_kib() {
    let list = Draft::new(&[&[1]], &[]).list();
    let of = |encoded_bytes| {
        let offer = crate::list::acceptance::Offer {
            encoded_bytes,
            ..offer(offered(&list), Offerer::Unidentified)
        };
        decide(&Held::default(), &offer)
    };
    assert!(matches!(of(192 * 1024), OfferDecision::Adopt(_)));
    assert!(matches!(of(LIST_BYTES_MAX + 1), OfferDecision::Refuse(refusal) if refusal.code() == "oversized"));
    assert_eq!(held(&list).list.controllers().len(), 1);
}

#[test]
fn a_host_name_has_at_most_255_bytes() {
    let parse = |bytes: usize| {
        let labels: String = "abcdefg.".chars().cycle().take(bytes - 1).chain(['z']).collect();
        format!("http://{labels}:1").parse::<Endpoint>()
    };
    assert!(parse(HOST_BYTES_MAX).is_ok());
    assert!(parse(HOST_BYTES_MAX + 1).is_err());
}

#[test]
fn a_name_has_1_to_63_bytes_of_the_allowed_characters() {
    assert!(RouterId::new("a".repeat(NAME_BYTES_MAX)).is_ok());
    assert!(RouterId::new("a".repeat(NAME_BYTES_MAX + 1)).is_err());
    assert!(RouterId::new("").is_err());
    for bad in ["a b", "a/b", "ä", "a\n", "a\0"] {
        assert!(RouterId::new(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn state_rejects_only_banned_routers_and_removed_controllers() {
    let mut state = ClusterState::default();
    let position = LogPosition { term: 1, index: 1 };
    state.apply_membership(position, crate::fixtures::membership(&[&[1, 2, 3]], &[]));
    state.apply_membership(position, crate::fixtures::membership(&[&[1, 3]], &[]));
    let edge = RouterId::new("edge-1").unwrap();
    state.apply(
        position,
        &Command {
            time_ms: 0,
            change: Change::Ban(edge.clone()),
        },
    );
    let status = |role: Role| {
        let status = state.identity_status(&role, None);
        (status.retired, status.banned)
    };
    assert_eq!(status(Role::Controller(crate::fixtures::id(1))), (false, false));
    assert_eq!(status(Role::Controller(crate::fixtures::id(2))), (true, false));
    assert_eq!(
        status(Role::Controller(crate::fixtures::id(9))),
        (false, false),
        "an unknown controller may be new"
    );
    let joining = |n| {
        state
            .identity_status(&Role::Controller(crate::fixtures::id(n)), None)
            .joining
    };
    assert_eq!([1, 2, 9].map(joining), [false, false, true]);
    assert_eq!(status(Role::Router(edge)), (false, true));
    assert_eq!(status(Role::Router(RouterId::new("edge-2").unwrap())), (false, false));
}

#[test]
fn banned_router_returns_only_with_a_new_certificate() {
    let (router, position) = (RouterId::new("edge-1").unwrap(), LogPosition { term: 1, index: 1 });
    let (id, secret_sha256, subject) = (TokenId::from_u128(1), [7; 32], router.clone());
    let token = Token {
        id,
        secret_sha256,
        role: RoleKind::Router,
        subject,
        ttl_ms: TOKEN_TTL_MS_MIN,
        uses: None,
        lasting: None,
        ca_sha256: Vec::new(),
    };
    let redemption = Redemption {
        id,
        secret_sha256,
        subject: router.clone(),
        key_sha256: [1; 32],
    };
    let role = Role::Router(router.clone());
    let after = |level| {
        let mut state = ClusterState {
            level: Some(level),
            ..ClusterState::default()
        };
        for change in [
            Change::Ban(router.clone()),
            Change::CreateToken(token.clone()),
            Change::RedeemToken(redemption.clone()),
        ] {
            state.apply(position, &Command { time_ms: 9_500, change });
        }
        state
    };
    assert!(
        after(FeatureLevel::FOUR).identity_status(&role, Some(9)).banned,
        "older builds would not lift the ban"
    );
    let state = after(FeatureLevel::FIVE);
    let judged = [Some(8), Some(9), None].map(|made_s| state.identity_status(&role, made_s));
    let good = IdentityStatus::default();
    assert_eq!(judged, [IdentityStatus { replaced: true, ..good }, good, good]);
    // The clock of the issuing controller is behind, exact or ahead.
    let begins_ms = [3_000, 9_500, 20_000].map(|now_ms| state.certificate_start_ms(&router, now_ms));
    assert_eq!(begins_ms, [9_000, 9_500, 20_000]);
    for begins_ms in begins_ms {
        assert_eq!(state.identity_status(&role, Some(begins_ms / 1_000)), good);
    }
    assert_eq!(
        state.certificate_start_ms(&RouterId::new("edge-2").unwrap(), 3_000),
        3_000
    );
}

#[test]
fn admins_can_be_banned_and_unbanned_from_level_5_on() {
    let (admin, position) = (AdminId::new("alice").unwrap(), LogPosition { term: 1, index: 1 });
    let decide = |state: &mut ClusterState, lift| {
        let change = Change::BanAdmin {
            admin: admin.clone(),
            lift,
        };
        let outcome = state.apply(position, &Command { time_ms: 0, change });
        (outcome, state.identity_status(&Role::Admin(admin.clone()), None).banned)
    };
    let mut state = ClusterState {
        level: Some(FeatureLevel::FOUR),
        ..ClusterState::default()
    };
    let needs = FeatureLevel::FIVE;
    assert_eq!(
        decide(&mut state, false),
        (Outcome::Refused(CommandRefusal::BelowLevel { needs }), false)
    );
    state.level = Some(needs);
    assert_eq!(
        decide(&mut state, false),
        (Outcome::AdminBanned { changed: true }, true)
    );
    assert_eq!(
        decide(&mut state, false),
        (Outcome::AdminBanned { changed: false }, true)
    );
    assert_eq!(
        decide(&mut state, true),
        (Outcome::AdminBanned { changed: true }, false)
    );
    state
        .banned_admins
        .extend((0..BANNED_ADMINS_MAX).map(|number| AdminId::new(number.to_string()).unwrap()));
    assert_eq!(
        decide(&mut state, false),
        (Outcome::Refused(CommandRefusal::BansFull), false)
    );
}

#[test]
fn a_router_has_at_most_64_labels_from_level_4_on() {
    let registration = |labels: usize| Registration {
        router: RouterId::new("edge-1").unwrap(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: String::new(),
        protocols: ProtocolRange::SUPPORTED,
        labels: (0..labels).map(|label| (label.to_string(), String::new())).collect(),
        keys: Vec::new(),
    };
    let state = |level| ClusterState {
        level: Some(level),
        ..ClusterState::default()
    };
    assert!(state(FeatureLevel::FOUR).judge(&registration(LABELS_MAX)).is_ok());
    let refused = state(FeatureLevel::FOUR).judge(&registration(LABELS_MAX + 1));
    assert!(
        matches!(refused, Err(RegistrationRefusal::OverLimit { limit: LABELS_MAX, .. })),
        "{refused:?}"
    );
    assert!(
        state(FeatureLevel::THREE).judge(&registration(LABELS_MAX + 1)).is_ok(),
        "older builds do not know the limit"
    );
}

#[test]
fn router_counts_as_recent_for_15_minutes() {
    assert_eq!(crate::change::placement::RECENTLY_SEEN.as_secs(), 900);
}
