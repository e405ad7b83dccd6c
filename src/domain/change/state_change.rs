//! Changes of the replicated state that operators are notified of.

use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ControllerId, ControllerName};
use crate::list::membership::{Member, Membership};
use crate::replicated::feature::FeatureLevel;

/// Most changes that are kept until the event feed reads them, far more than are applied in between.
pub const CHANGES_KEPT_MAX: usize = 64;

/// A change and the log entry that caused it, which are the same on every controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChange {
    /// Index of the log entry.
    pub index: u64,
    /// The change that the entry made.
    pub what: Changed,
}

/// The kind of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// A member changed.
    Member {
        /// The member that changed.
        controller: ControllerId,
        /// The name of that member.
        name: ControllerName,
        /// How it changed.
        how: MemberChange,
    },
    /// The feature level was raised to this one.
    Level(FeatureLevel),
}

/// How a member changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// It joined the cluster as a learner.
    Added,
    /// It became a voter.
    Promoted,
    /// It became a learner.
    Demoted,
    /// It is no longer a member.
    Removed,
    /// Its addresses changed.
    Readdressed {
        /// All its addresses as text.
        at: String,
    },
}

/// The changes of a membership entry, ordered by id. During a joint change, the voters of both sets are voters.
#[must_use]
pub fn member_changes(before: &Membership, after: &Membership, index: u64) -> Vec<StateChange> {
    let change = |member: &Member, how| {
        let what = Changed::Member {
            controller: member.id,
            name: member.name.clone(),
            how,
        };
        StateChange { index, what }
    };
    let removed = before.members().filter(|member| after.member(member.id).is_none());
    let removed = removed.map(|member| change(member, MemberChange::Removed));
    let others = after.members().flat_map(|member| {
        let Some(known) = before.member(member.id) else {
            return vec![change(member, MemberChange::Added)];
        };
        let votes = [before, after].map(|membership| membership.voters().contains(&member.id));
        let voting = match votes {
            [false, true] => Some(MemberChange::Promoted),
            [true, false] => Some(MemberChange::Demoted),
            _ => None,
        };
        let moved = (&known.peer, &known.router, &known.admin) != (&member.peer, &member.router, &member.admin);
        let moved = moved.then(|| MemberChange::Readdressed { at: addresses(member) });
        voting.into_iter().chain(moved).map(|how| change(member, how)).collect()
    });
    removed.chain(others).collect()
}

fn addresses(member: &Member) -> String {
    let listed = |endpoints: &[Endpoint]| endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(" ");
    format!(
        "peer {}, router {}, admin {}",
        listed(&member.peer),
        listed(&member.router),
        listed(&member.admin)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, member, membership};

    fn described(before: &Membership, after: &Membership) -> Vec<String> {
        let words = |change: StateChange| match change.what {
            Changed::Member { controller, how, .. } => format!("{controller} {how:?}"),
            Changed::Level(level) => level.to_string(),
        };
        member_changes(before, after, 9).into_iter().map(words).collect()
    }

    #[test]
    fn each_membership_change_is_reported_once() {
        let steps = [
            membership(&[&[1, 2, 3]], &[]),
            membership(&[&[1, 2, 3]], &[4]),
            membership(&[&[1, 2, 3], &[1, 2, 3, 4]], &[]),
            membership(&[&[1, 2, 3, 4]], &[]),
            membership(&[&[1, 2, 3, 4], &[1, 2, 4]], &[]),
            membership(&[&[1, 2, 4]], &[3]),
            membership(&[&[1, 2, 4]], &[]),
        ];
        let texts: Vec<_> = steps
            .windows(2)
            .map(|pair| described(&pair[0], &pair[1]).join(", "))
            .collect();
        assert_eq!(texts, ["4 Added", "4 Promoted", "", "", "3 Demoted", "3 Removed"]);
    }

    #[test]
    fn changed_addresses_are_reported_in_full() {
        let moved = Member {
            router: vec![endpoint("http://10.9.9.9:7002")],
            ..member(2)
        };
        let after = Membership::new(membership(&[&[1, 2]], &[]).voter_sets().to_vec(), [member(1), moved]);
        let texts = described(&membership(&[&[1, 2]], &[]), &after);
        assert!(
            texts.len() == 1 && texts[0].contains("router http://10.9.9.9:7002"),
            "{texts:?}"
        );
    }
}
