//! Raising the feature level: what the replicated state rejects, what blocks it at the moment, and how it affects
//! routers.

use std::collections::BTreeMap;

use crate::change::state_digest::Agreement;
use crate::change::upgrade::{Blocker, MemberObservation, RouterEffect, blockers, newest, router_effect};
use crate::fixtures::{id, identity, member, membership};
use crate::identity::ids::{BootId, ControllerId};
use crate::list::membership::Membership;
use crate::negotiation::{ProtocolRange, ProtocolVersion};
use crate::replicated::command::{Change, Command, CommandRefusal, Outcome, Registration, RegistrationEffect};
use crate::replicated::feature::{Announcement, FeatureLevel};
use crate::replicated::starts::Start;
use crate::replicated::state::{ClusterState, IncompatibleBuild, LogPosition};

fn build(n: u64, level_max: FeatureLevel) -> Announcement {
    Announcement {
        controller: id(n),
        incarnation: member(n).incarnation,
        software_version: format!("0.{level_max}.0"),
        level_min: FeatureLevel::ONE,
        level_max,
        protocols: ProtocolRange::SUPPORTED,
        start: None,
    }
}

fn apply(state: &mut ClusterState, change: Change) -> Outcome {
    let index = state.applied.map_or(0, |applied| applied.index + 1);
    state.apply(LogPosition { term: 1, index }, &Command { time_ms: 1, change })
}

/// A cluster whose members have announced builds of these levels. 0 stands for a member without an announcement.
fn cluster(membership: Membership, announced: &[(u64, u32)]) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply_membership(LogPosition { term: 1, index: 0 }, membership);
    apply(
        &mut state,
        Change::Found {
            identity: identity(),
            level: FeatureLevel::ONE,
        },
    );
    for (n, level) in announced {
        if let Some(level) = FeatureLevel::new(*level) {
            assert_eq!(apply(&mut state, Change::Announce(build(*n, level))), Outcome::Done);
        }
    }
    state
}

fn three(levels: [u32; 3]) -> ClusterState {
    cluster(
        membership(&[&[1, 2, 3]], &[]),
        &[(1, levels[0]), (2, levels[1]), (3, levels[2])],
    )
}

/// Every member responds with its announced build, and all states are equal.
fn all_well(state: &ClusterState) -> BTreeMap<ControllerId, MemberObservation> {
    let observation = |build: &Announcement| MemberObservation {
        runs: Some(build.clone()),
        agreement: Agreement::Equal { index: 5 },
    };
    state
        .announcements
        .iter()
        .map(|(id, build)| (*id, observation(build)))
        .collect()
}

#[test]
fn level_is_raised_once_every_member_can_read_it() {
    let mut state = three([3, 3, 2]);
    let refused = CommandRefusal::CannotRead {
        controller: id(3),
        level: FeatureLevel::THREE,
    };
    assert_eq!(
        apply(&mut state, Change::Raise(FeatureLevel::THREE)),
        Outcome::Refused(refused)
    );
    assert_eq!(state.level, Some(FeatureLevel::ONE));

    apply(&mut state, Change::Announce(build(3, FeatureLevel::THREE)));
    assert_eq!(
        apply(&mut state, Change::Raise(FeatureLevel::THREE)),
        Outcome::Raised(FeatureLevel::THREE)
    );
    assert_eq!(state.level, Some(FeatureLevel::THREE));
    assert_eq!(
        apply(&mut state, Change::Raise(FeatureLevel::TWO)),
        Outcome::Raised(FeatureLevel::THREE),
        "it never decreases"
    );
    assert_eq!(state.level, Some(FeatureLevel::THREE));
}

#[test]
fn member_without_announcement_blocks_a_raise() {
    let with_learner = |level| cluster(membership(&[&[1, 2, 3]], &[4]), &[(1, 3), (2, 3), (3, 3), (4, level)]);
    let refused = CommandRefusal::CannotRead {
        controller: id(4),
        level: FeatureLevel::THREE,
    };
    assert_eq!(with_learner(0).judge_raise(FeatureLevel::THREE), Err(refused));
    assert_eq!(
        with_learner(2).judge_raise(FeatureLevel::THREE),
        Err(refused),
        "learners read as well"
    );
    assert_eq!(
        with_learner(3).judge_raise(FeatureLevel::THREE),
        Ok(FeatureLevel::THREE)
    );
}

#[test]
fn members_of_both_configurations_count_in_a_joint_change() {
    let joint = cluster(membership(&[&[1, 2], &[2, 3]], &[]), &[(1, 2), (2, 3), (3, 3)]);
    assert!(matches!(
        joint.judge_raise(FeatureLevel::THREE),
        Err(CommandRefusal::CannotRead { .. })
    ));
}

#[test]
fn new_cluster_has_no_level_to_raise() {
    let mut state = ClusterState::default();
    state.apply_membership(LogPosition { term: 1, index: 0 }, membership(&[&[1]], &[]));
    let refused = CommandRefusal::NoLevel {
        level: FeatureLevel::THREE,
    };
    assert_eq!(
        apply(&mut state, Change::Raise(FeatureLevel::THREE)),
        Outcome::Refused(refused)
    );
}

#[test]
fn build_that_cannot_read_the_level_is_rejected_from_level_3_on() {
    let older = || Change::Announce(build(2, FeatureLevel::TWO));
    let mut state = three([3, 3, 3]);
    assert_eq!(
        apply(&mut state, older()),
        Outcome::Done,
        "the older build may return until the upgrade is finalized"
    );
    apply(&mut state, Change::Announce(build(2, FeatureLevel::THREE)));
    apply(&mut state, Change::Raise(FeatureLevel::THREE));
    let (min, max, level) = (FeatureLevel::ONE, FeatureLevel::TWO, FeatureLevel::THREE);
    assert_eq!(
        apply(&mut state, older()),
        Outcome::Refused(CommandRefusal::OutsideLevel { min, max, level })
    );

    let too_new = Announcement {
        level_min: FeatureLevel::new(4).unwrap(),
        ..build(2, FeatureLevel::new(5).unwrap())
    };
    assert!(matches!(
        apply(&mut state, Change::Announce(too_new)),
        Outcome::Refused(_)
    ));
}

#[test]
fn level_is_not_raised_by_an_entry_that_a_member_cannot_read() {
    let state = three([3, 2, 3]);
    let refused = CommandRefusal::CannotRead {
        controller: id(2),
        level: FeatureLevel::THREE,
    };
    assert_eq!(
        state.judge_raise(FeatureLevel::TWO),
        Err(refused),
        "it reads level 2, but not the entry that raises the level"
    );
    let blocked = blockers(&state, FeatureLevel::TWO, &all_well(&state));
    assert!(matches!(blocked[..], [Blocker::CannotRead { .. }]), "{blocked:?}");
}

#[test]
fn raising_the_level_requires_builds_that_read_the_entry() {
    assert_eq!(Change::Raise(FeatureLevel::TWO).level(), FeatureLevel::THREE);
    let later = FeatureLevel::new(7).unwrap();
    assert_eq!(Change::Raise(later).level(), later);
}

#[test]
fn nothing_blocks_an_upgrade_when_all_members_agree() {
    let state = three([3, 3, 3]);
    assert_eq!(blockers(&state, FeatureLevel::THREE, &all_well(&state)), []);
}

#[test]
fn reports_one_blocker_for_each_member() {
    let state = three([3, 3, 3]);
    let with = |n: u64, observation: Option<MemberObservation>| {
        let mut seen = all_well(&state);
        seen.remove(&id(n));
        seen.extend(observation.map(|observation| (id(n), observation)));
        blockers(&state, FeatureLevel::THREE, &seen)
    };
    let equal = Agreement::Equal { index: 5 };
    let runs = |build: Announcement, agreement| {
        Some(MemberObservation {
            runs: Some(build),
            agreement,
        })
    };
    let (controller, version) = (id(2), "0.2.0".to_owned());
    assert_eq!(with(2, None), [Blocker::Down { controller }]);
    assert_eq!(
        with(
            2,
            Some(MemberObservation {
                runs: None,
                agreement: equal
            })
        ),
        [Blocker::Down { controller }]
    );
    // The older build was started again after the newer one had announced itself.
    let (min, max) = (FeatureLevel::ONE, FeatureLevel::TWO);
    let expected = [Blocker::CannotRead {
        controller,
        version,
        min,
        max,
    }];
    assert_eq!(with(2, runs(build(2, FeatureLevel::TWO), equal)), expected);
    let newer = Announcement {
        software_version: "0.9.0".into(),
        ..build(2, FeatureLevel::THREE)
    };
    let expected = [Blocker::NotAnnounced {
        controller,
        version: "0.9.0".into(),
    }];
    assert_eq!(with(2, runs(newer, equal)), expected);
    let differs = Agreement::Differs { index: 9 };
    let expected = [Blocker::StateDiffers { controller, index: 9 }];
    assert_eq!(with(2, runs(build(2, FeatureLevel::THREE), differs)), expected);
    let unknown = runs(build(2, FeatureLevel::THREE), Agreement::Unknown);
    assert_eq!(with(2, unknown), [Blocker::NotCompared { controller }]);
    assert_eq!(blockers(&state, FeatureLevel::THREE, &BTreeMap::new()).len(), 3);
}

#[test]
fn joint_change_blocks_an_upgrade() {
    let joint = cluster(membership(&[&[1, 2], &[2, 3]], &[]), &[(1, 3), (2, 3), (3, 3)]);
    assert_eq!(
        blockers(&joint, FeatureLevel::THREE, &all_well(&joint)),
        [Blocker::JointChange]
    );
}

#[test]
fn upgrade_aims_at_the_newest_level_that_any_member_writes() {
    let state = three([2, 3, 0]);
    assert_eq!(newest(&state, &BTreeMap::new()), FeatureLevel::THREE);
    let four = FeatureLevel::new(4).unwrap();
    let seen = BTreeMap::from([(
        id(3),
        MemberObservation {
            runs: Some(build(3, four)),
            agreement: Agreement::Unknown,
        },
    )]);
    assert_eq!(newest(&state, &seen), four);
    assert_eq!(newest(&ClusterState::default(), &BTreeMap::new()), FeatureLevel::ONE);
}

#[test]
fn upgrade_keeps_changes_or_rejects_a_routers_protocol() {
    let range = |min, max| ProtocolRange::new(version(min), version(max)).unwrap();
    fn version(number: u32) -> ProtocolVersion {
        ProtocolVersion::new(number).unwrap()
    }
    let change = |from, to| {
        Some(RouterEffect::ProtocolChange {
            from: version(from),
            to: version(to),
        })
    };
    // Protocols of the router, of the cluster now, and of the cluster after the upgrade.
    let table = [
        (range(1, 2), range(1, 2), range(1, 2), None),
        (range(1, 2), range(1, 2), range(1, 3), None),
        (range(1, 3), range(1, 2), range(1, 3), change(2, 3)),
        (range(1, 2), range(1, 2), range(1, 1), change(2, 1)),
        (range(1, 1), range(1, 2), range(2, 3), Some(RouterEffect::Refused)),
        (range(3, 3), range(1, 2), range(1, 3), None),
        (range(3, 3), range(1, 2), range(1, 2), Some(RouterEffect::Refused)),
    ];
    for (speaks, now, then, expected) in table {
        assert_eq!(
            router_effect(speaks, now, then),
            expected,
            "speaks {speaks}, now {now}, then {then}"
        );
    }
}

#[test]
fn protocols_of_a_level_are_those_of_its_builds() {
    let flat = ProtocolRange::new(ProtocolVersion::FLAT, ProtocolVersion::FLAT).unwrap();
    let mut state = three([3, 3, 2]);
    state.announcements.get_mut(&id(3)).unwrap().protocols = flat;
    assert_eq!(
        (state.protocols(), state.protocols_at(FeatureLevel::THREE)),
        (flat, ProtocolRange::SUPPORTED)
    );
    state.announcements.get_mut(&id(2)).unwrap().protocols = flat;
    assert_eq!(state.protocols_at(FeatureLevel::THREE), flat);
}

#[test]
fn incompatible_build_cannot_join() {
    let mut state = three([3, 3, 3]);
    let older = build(4, FeatureLevel::TWO);
    assert_eq!(
        state.judge_build(&older),
        Ok(()),
        "it can read everything that the cluster writes"
    );
    apply(&mut state, Change::Raise(FeatureLevel::THREE));
    let refused = state.judge_build(&older).unwrap_err();
    assert!(matches!(refused, IncompatibleBuild::Level { .. }), "{refused:?}");
    let words = refused.to_string();
    assert!(
        words.contains("0.2.0, reads feature levels 1 to 2; this cluster writes level 3"),
        "{words}"
    );
    assert!(words.ends_with("its controllers read 1 to 3"), "{words}");
    assert_eq!(refused.hint(), "install a version that reads level 3");

    let [four, five] = [4, 5].map(|level| FeatureLevel::new(level).unwrap());
    let newer = Announcement {
        level_min: four,
        ..build(4, five)
    };
    assert!(
        matches!(state.judge_build(&newer), Err(IncompatibleBuild::Level { .. })),
        "it no longer reads level 3"
    );
    assert_eq!(
        state.judge_build(&build(4, five)),
        Ok(()),
        "it writes only what the cluster allows"
    );

    let flat = ProtocolRange::new(ProtocolVersion::FLAT, ProtocolVersion::FLAT).unwrap();
    let narrow = Announcement {
        protocols: flat,
        ..build(4, FeatureLevel::THREE)
    };
    let refused = state.judge_build(&narrow).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("serves router protocols 1; this cluster serves 1 to 2"),
        "{refused}"
    );
}

#[test]
fn state_keeps_each_members_newest_start_from_level_4_on() {
    let at = |number, boot| {
        Some(Start {
            number,
            boot: BootId::from_u128(boot),
        })
    };
    let started = |start| {
        Change::Announce(Announcement {
            start,
            ..build(2, FeatureLevel::FOUR)
        })
    };
    for (level, kept) in [(FeatureLevel::THREE, false), (FeatureLevel::FOUR, true)] {
        let mut state = ClusterState {
            level: Some(level),
            ..ClusterState::default()
        };
        state.apply_membership(LogPosition { term: 1, index: 1 }, membership(&[&[1, 2, 3]], &[]));
        assert_eq!(apply(&mut state, started(at(7, 70))), Outcome::Done);
        assert_eq!(state.started(id(2)), at(7, 70).filter(|_| kept), "level {level}");
        if !kept {
            continue;
        }
        for earlier in [at(6, 60), at(7, 71)] {
            assert_eq!(
                apply(&mut state, started(earlier)),
                Outcome::Refused(CommandRefusal::EarlierStart)
            );
        }
        // Neither an announcement without a start nor a repeated one removes it.
        for same in [None, at(7, 70)] {
            assert_eq!(apply(&mut state, started(same)), Outcome::Done);
            assert_eq!(state.started(id(2)), at(7, 70));
        }
        assert_eq!(apply(&mut state, started(at(8, 80))), Outcome::Done);
        assert_eq!(state.started(id(2)), at(8, 80));
    }
}

#[test]
fn routers_register_while_versions_are_mixed() {
    let registration = Registration {
        router: "edge-1".parse().unwrap(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: String::new(),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    let outcome = apply(&mut three([3, 3, 2]), Change::Register(vec![registration.into()]));
    assert_eq!(outcome, Outcome::Registered(vec![Ok(RegistrationEffect::New)]));
}

#[test]
fn restart_does_not_change_the_build() {
    let started = |number| Announcement {
        start: Some(Start {
            number,
            boot: BootId::from_u128(1),
        }),
        ..build(1, FeatureLevel::FOUR)
    };
    assert!(started(1).is_same_build(&started(2)));
}

#[test]
fn only_members_are_drained() {
    let mut state = three([6, 6, 6]);
    for (n, lift) in [(1, false), (2, false), (9, false), (1, true)] {
        apply(
            &mut state,
            Change::Drain {
                controller: id(n),
                lift,
            },
        );
    }
    assert_eq!(state.drained, [id(2)].into());
}

#[test]
fn member_accepts_a_removal_notice_only_from_a_member() {
    let accepts = |(own, by)| three([6, 6, 6]).accepts_removal_notice(ControllerId::new(own), id(by));
    assert_eq!([(1, 2), (1, 9), (8, 9), (0, 9)].map(accepts), [true, false, true, true]);
}

#[test]
fn revocations_begin_with_the_first_ban_or_removal() {
    let mut state = three([3, 3, 3]);
    assert_eq!(state.revocations(), Default::default());
    apply(&mut state, Change::Ban("edge-1".parse().unwrap()));
    assert!(state.revocations().banned && !state.revocations().retired);
    state.apply_membership(LogPosition { term: 1, index: 9 }, membership(&[&[1, 2]], &[]));
    assert!(state.revocations().retired);
}

#[test]
fn first_ban_or_token_needs_a_founded_cluster_with_known_builds() {
    let level = FeatureLevel::TWO;
    assert_eq!(
        ClusterState::default().require_known_builds(level),
        Err(CommandRefusal::NoLevel { level })
    );
    assert_eq!(three([2, 2, 2]).require_known_builds(level), Ok(()));
    let mut state = three([2, 2, 0]);
    assert_eq!(
        state.require_known_builds(level),
        Err(CommandRefusal::CannotRead {
            controller: id(3),
            level
        })
    );
    state.level = Some(level);
    assert_eq!(state.require_known_builds(level), Ok(()));
}
