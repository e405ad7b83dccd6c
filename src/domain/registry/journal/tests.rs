//! Tests which routers the journal names after a log index.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::identity::ids::{BootId, TokenId};
use crate::identity::principal::RoleKind;
use crate::negotiation::ProtocolRange;
use crate::replicated::command::{Command, Registration};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::state::{ClusterState, LogPosition};
use crate::replicated::token::{Redemption, Token};

fn router(number: usize) -> RouterId {
    RouterId::new(format!("edge-{number}")).unwrap()
}

fn change(kind: u8, number: usize, index: u64) -> Change {
    let id = TokenId::from_u128(number as u128 + 1);
    match kind {
        0 => Change::Forget(router(number)),
        1 => Change::Ban(router(number)),
        2 => Change::Allow(router(number)),
        3 => Change::CreateToken(Token {
            id,
            secret_sha256: [7; 32],
            role: RoleKind::Router,
            subject: router(number),
            ttl_ms: 60_000,
            uses: None,
            lasting: None,
            ca_sha256: Vec::new(),
        }),
        4 => Change::RedeemToken(Redemption {
            id,
            secret_sha256: [7; 32],
            subject: router(number),
            key_sha256: [1; 32],
        }),
        _ => {
            let registration = Registration {
                router: router(number),
                boot: BootId::from_u128(1),
                sequence: index / 4 + 1,
                software_version: String::new(),
                protocols: ProtocolRange::SUPPORTED,
                labels: Default::default(),
                keys: Vec::new(),
            };
            Change::Register(vec![registration.into()])
        }
    }
}

/// The sequence number of each registered router, and `None` for each banned one.
fn fleet(state: &ClusterState) -> BTreeMap<String, Option<u64>> {
    let registered = state
        .routers
        .iter()
        .map(|one| (one.router.to_owned(), Some(one.sequence)));
    registered
        .chain(state.banned.iter().map(|id| (id.to_string(), None)))
        .collect()
}

proptest! {
    #![proptest_config(crate::tests::cases(256))]
    #[test]
    fn names_every_router_that_an_entry_has_changed(steps in prop::collection::vec((0..7u8, 0..2usize), 0..60)) {
        let mut state = ClusterState { level: Some(FeatureLevel::TEN), ..ClusterState::default() };
        let mut journal = RouterJournal::starting_after(0);
        for ((kind, number), index) in steps.into_iter().zip(1..) {
            let command = Command { time_ms: index, change: change(kind, number, index) };
            let before = fleet(&state);
            let bans = state.banned.len();
            let outcome = state.apply(LogPosition { term: 1, index }, &command);
            journal.record(index, &command.change, &outcome, state.banned.len() < bans);
            let is_named = journal.page_after(index - 1).unwrap().routers == [&router(number)];
            // A repeated ban is the only entry that is named without a change.
            prop_assert!(is_named == (fleet(&state) != before) || (is_named && kind == 1));
            prop_assert_eq!(journal.newest() == index, is_named);
        }
    }
}

/// Each log entry changes `per_entry` routers of its own.
fn filled(entries: u64, per_entry: usize) -> RouterJournal {
    let mut journal = RouterJournal::starting_after(0);
    for index in 1..=entries {
        for number in 0..per_entry {
            journal.push(index, &router(index as usize * per_entry + number));
        }
    }
    journal
}

#[test]
fn pages_hold_whole_entries() {
    let page = |journal: &RouterJournal, index| {
        let page = journal.page_after(index).unwrap();
        (page.routers.len(), page.next_after)
    };
    let journal = filled(5, 200);
    let pages = [0, 2, 3, 5].map(|index| page(&journal, index));
    assert_eq!(pages, [(400, Some(2)), (400, Some(4)), (400, None), (0, None)]);
    assert_eq!(page(&filled(2, CHANGES_PER_PAGE_MAX), 0), (512, Some(1)));
}

#[test]
fn partly_evicted_entry_is_no_longer_known() {
    let mut journal = filled(JOURNAL_CHANGES_MAX as u64 / 2, 2);
    assert!(journal.page_after(0).is_some());
    journal.push(u64::MAX, &router(0));
    assert!(journal.page_after(0).is_none());
    assert!(journal.page_after(1).is_some());
    assert_eq!(journal.changes.len(), JOURNAL_CHANGES_MAX);
}

#[test]
fn reset_of_the_time_changes_every_router() {
    let mut journal = filled(5, 1);
    journal.record(
        6,
        &Change::ResetTime { time_ms: 1 },
        &Outcome::TimeReset { before_ms: 2 },
        false,
    );
    assert_eq!((journal.page_after(5), journal.newest()), (None, 6));
    assert!(journal.page_after(6).is_some());
}
