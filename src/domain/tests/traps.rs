//! Regression tests for defects of the system that this one replaces, as far as they concern decisions. The others are
//! tested where they belong: files in `router::list_store`, sending in `controller::list_publisher`, mixed versions and
//! restarts in the integration tests.

use std::collections::{BTreeMap, BTreeSet};

use crate::change::membership_change::{Current, Request, plan};
use crate::fixtures::{Draft, flat_offer, held, id, identity, ids, member, membership, offer, offered};
use crate::list::acceptance::{Held, OfferDecision, Offerer, decide};
use crate::list::controller_list::{ListState, ListVersion};
use crate::replicated::state::{ClusterState, LogPosition};

fn refused_as(held: &Held, offer: &crate::list::acceptance::Offer) -> &'static str {
    match decide(held, offer) {
        OfferDecision::Refuse(refusal) => refusal.code(),
        other => panic!("{other}"),
    }
}

/// 1. The list's version was kept in memory only: after a restart a router took the first list from anyone.
#[test]
fn router_without_its_list_rejects_versions_below_its_floor() {
    let list = Draft::new(&[&[1, 2, 3]], &[]).version(1, 9).list();
    let after_the_loss = Held {
        list: None,
        ..Held::of(held(&list))
    };
    let older = Draft::new(&[&[1, 2, 3]], &[]).version(1, 8).list();
    assert_eq!(
        refused_as(&after_the_loss, &offer(offered(&older), Offerer::Controller(id(1)))),
        "stale"
    );
    assert!(matches!(
        decide(&after_the_loss, &offer(offered(&list), Offerer::Controller(id(1)))),
        OfferDecision::Adopt(_)
    ));
}

/// 2. "A follower may only add controllers" became a no-op. Here the sender does not matter, only whether the list is
///    committed.
#[test]
fn verdict_on_a_committed_list_does_not_depend_on_its_sender() {
    let before = Held::of(held(&Draft::new(&[&[1, 2, 3]], &[]).version(1, 5).list()));
    let smaller = offered(&Draft::new(&[&[1, 2]], &[]).version(1, 6).retired(&[3]).list());
    for sender in [
        Offerer::Controller(id(1)),
        Offerer::Controller(id(2)),
        Offerer::Unidentified,
    ] {
        assert!(
            matches!(
                decide(&before, &offer(smaller.clone(), sender)),
                OfferDecision::Adopt(_)
            ),
            "{sender}"
        );
    }
}

/// 5. A list whose controllers had no endpoints passed the emptiness check.
#[test]
fn rejects_list_whose_controllers_have_no_endpoints() {
    let mut unreachable = offered(&Draft::new(&[&[1, 2, 3]], &[]).list());
    unreachable
        .controllers
        .iter_mut()
        .for_each(|controller| controller.endpoints.clear());
    assert_eq!(
        refused_as(&Held::default(), &offer(unreachable, Offerer::Unidentified)),
        "no_endpoints"
    );
}

/// 7. The list came from Raft's latest configuration, which may not be committed. Here it comes from applied entries
///    only.
#[test]
fn list_is_unknown_until_membership_and_identity_are_applied() {
    let mut state = ClusterState::default();
    assert_eq!(state.list(), Ok(ListState::Unknown));
    state.apply_membership(LogPosition { term: 1, index: 1 }, membership(&[&[1, 2, 3]], &[]));
    assert_eq!(state.list(), Ok(ListState::Unknown), "no identity yet");
    state.identity = Some(identity());
    assert!(matches!(state.list(), Ok(ListState::Known(list)) if list.controllers().len() == 3));
}

/// 8. A sender that filled only the old `addresses` field counted as sending an empty list.
#[test]
fn addresses_of_an_old_sender_are_added_and_remove_nothing() {
    let before = Held::of(held(&Draft::new(&[&[1, 2, 3]], &[]).list()));
    match decide(&before, &flat_offer(&["http://10.0.9.1:7002"])) {
        OfferDecision::Merge(hints) => assert_eq!(hints.len(), 1),
        other => panic!("{other}"),
    }
    assert_eq!(refused_as(&before, &flat_offer(&[])), "empty");
}

/// 9. Leader announcements had index 0, so a delayed message of an old leader won.
#[test]
fn version_with_a_zero_part_is_invalid() {
    assert_eq!(ListVersion::from_wire(1, 0), None);
    assert_eq!(ListVersion::from_wire(0, 1), None);
    let mut unversioned = offered(&Draft::new(&[&[1]], &[]).list());
    unversioned.version = None;
    assert_eq!(
        refused_as(&Held::default(), &offer(unversioned, Offerer::Unidentified)),
        "no_version"
    );
}

/// 10. The messages of two controllers interleaved, and the older one won. Here the newer one wins in any order.
#[test]
fn newer_list_wins_in_any_order() {
    let lists = [5, 9].map(|index| Draft::new(&[&[1, 2, 3]], &[]).version(1, index).list());
    for order in [[0, 1], [1, 0]] {
        let mut router = Held::default();
        for place in order {
            let offer = offer(offered(&lists[place]), Offerer::Controller(id(1)));
            if let OfferDecision::Adopt(adopted) = decide(&router, &offer) {
                router = Held::of(adopted);
            }
        }
        assert_eq!(
            router.list.map(|held| held.list.version()),
            Some(lists[1].version()),
            "{order:?}"
        );
    }
}

/// 11. Promoting a non-voter removed it and added it again, so that the list briefly lacked it.
#[test]
fn list_contains_the_learner_during_its_promotion() {
    let before = membership(&[&[1, 2, 3]], &[4]);
    let everyone: BTreeSet<_> = ids(&[1, 2, 3, 4]);
    let lag: BTreeMap<_, _> = everyone.iter().map(|id| (*id, 0)).collect();
    let identity = identity();
    let current = Current {
        membership: &before,
        position: LogPosition { term: 1, index: 9 },
        identity: &identity,
        used_ids: &everyone,
        leader: id(1),
        live: &everyone,
        lag_entries: &lag,
    };
    let made = plan(&current, &Request::Promote(id(4)), &|_| Ok(())).unwrap();
    assert!(!made.memberships.is_empty());
    assert!(
        made.memberships
            .iter()
            .all(|membership| membership.member(id(4)) == Some(&member(4)))
    );
}

/// 12. After a restore of an older state, routers rejected the lower index. Here a restore begins a new epoch.
#[test]
fn lower_index_in_a_later_epoch_is_newer() {
    let before = Held::of(held(&Draft::new(&[&[1, 2, 3]], &[]).version(1, 900).list()));
    let restored = Draft::new(&[&[1, 2, 3]], &[]).version(2, 7).recovery(1).list();
    assert!(matches!(
        decide(&before, &offer(offered(&restored), Offerer::Controller(id(1)))),
        OfferDecision::Adopt(_)
    ));
    let older = Draft::new(&[&[1, 2, 3]], &[]).version(1, 901).list();
    let after = Held::of(held(&restored));
    assert_eq!(
        refused_as(&after, &offer(offered(&older), Offerer::Controller(id(1)))),
        "stale"
    );
}
