//! Visits every state that two operators can reach with [`plan`] among four controllers, while any one may be down.
//!
//! The model assumes what `raft::execute_plan` provides: an entry ends all other plans, whose precondition it breaks,
//! and a leader completes a joint membership whose plan has ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::change::membership_change::{Current, Request, plan};
use crate::fixtures::{id, identity, ids, member, membership};
use crate::identity::ids::ControllerId;
use crate::list::membership::Membership;
use crate::replicated::state::LogPosition;

const CONTROLLERS: [u64; 4] = [1, 2, 3, 4];

type Ids = BTreeSet<ControllerId>;

/// A membership without its addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    voter_sets: Vec<Ids>,
    members: Ids,
}

impl Shape {
    fn of(membership: &Membership) -> Self {
        Self {
            voter_sets: membership.voter_sets().to_vec(),
            members: membership.members().map(|one| one.id).collect(),
        }
    }

    fn is_quorum(&self, some: &Ids) -> bool {
        self.voter_sets.iter().all(|set| 2 * (set & some).len() > set.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    committed: Shape,
    used: Ids,
    /// The entries that each operator has yet to commit.
    plans: [Vec<Shape>; 2],
}

impl State {
    /// The plans for each request, each leader, and each controller that is down.
    fn possible_plans(&self) -> BTreeSet<Vec<Shape>> {
        let Shape { voter_sets, members } = &self.committed;
        let membership = &Membership::new(voter_sets.clone(), members.iter().map(|one| member(one.get())));
        let requests = CONTROLLERS.map(|n| {
            [
                Request::Add(member(n)),
                Request::Promote(id(n)),
                Request::Demote(id(n)),
                Request::Remove(id(n)),
            ]
        });
        let (identity, position, mut plans) = (&identity(), LogPosition { term: 1, index: 1 }, BTreeSet::new());
        let lives = members
            .iter()
            .map(|down| members - &[*down].into())
            .chain([members.clone()]);
        for live in lives.filter(|live| self.committed.is_quorum(live)) {
            let lag_entries = &live.iter().map(|one| (*one, 0)).collect();
            for leader in &membership.voters() & &live {
                let current = Current {
                    membership,
                    position,
                    identity,
                    used_ids: &self.used,
                    leader,
                    live: &live,
                    lag_entries,
                };
                for planned in requests
                    .iter()
                    .flatten()
                    .flat_map(|request| plan(&current, request, &|_| Ok(())))
                {
                    let entries: Vec<_> = planned.memberships.iter().map(Shape::of).collect();
                    assert!(
                        entries.iter().all(|entry| entry.is_quorum(&live)),
                        "{entries:?} cannot end with {live:?}"
                    );
                    assert_eq!(entries.last().unwrap().voter_sets.len(), 1, "{entries:?} stays joint");
                    plans.insert(entries);
                }
            }
        }
        plans
    }

    fn commit(&self, entry: &Shape, rest: &[Shape]) -> Self {
        let (before, all) = (&self.committed, ids(&CONTROLLERS));
        for bits in 0..1 << CONTROLLERS.len() {
            let (some, others) = all.iter().partition(|one| bits >> (one.get() - 1) & 1 == 1);
            assert!(
                !(before.is_quorum(&some) && entry.is_quorum(&others)),
                "two leaders from {before:?} to {entry:?}"
            );
        }
        assert!(
            entry.is_quorum(&entry.members),
            "{entry:?} has no quorum when all are up"
        );
        assert!(
            (&entry.members - &before.members).is_disjoint(&self.used),
            "{entry:?} reuses an id"
        );
        Self {
            committed: entry.clone(),
            used: &self.used | &entry.members,
            plans: [rest.to_vec(), vec![]],
        }
    }
}

#[test]
fn every_interleaving_of_two_operators_keeps_a_quorum_and_ends() {
    let committed = Shape::of(&membership(&[&[1, 2, 3]], &[]));
    let mut open = vec![State {
        used: committed.members.clone(),
        committed,
        plans: [vec![], vec![]],
    }];
    let (mut seen, mut possible) = (BTreeSet::new(), BTreeMap::new());
    while let Some(state) = open.pop() {
        if !seen.insert(state.clone()) {
            continue;
        }
        let plans = possible
            .entry((state.committed.clone(), state.used.clone()))
            .or_insert_with(|| state.possible_plans());
        for (own, other) in state.plans.iter().zip(state.plans.iter().rev()) {
            let with = |own: &Vec<_>| State {
                plans: [own.clone(), other.clone()],
                ..state.clone()
            };
            match own.split_first() {
                // A crash of the leader ends a plan at any step.
                Some((entry, rest)) => open.extend([state.commit(entry, rest), with(&vec![])]),
                None => open.extend(plans.iter().map(with)),
            }
        }
        if let [_, target] = &state.committed.voter_sets[..] {
            open.push(state.commit(
                &Shape {
                    voter_sets: vec![target.clone()],
                    ..state.committed.clone()
                },
                &[],
            ));
        }
    }
    let settled: BTreeSet<_> = seen
        .iter()
        .map(|state| &state.committed)
        .filter(|one| one.voter_sets.len() == 1)
        .collect();
    assert_eq!(
        settled.len(),
        3_usize.pow(4) - 2_usize.pow(4),
        "each is voter, learner or absent, and one votes"
    );
}
