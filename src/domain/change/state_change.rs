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

/// Returns the changes that a membership entry makes, with the removals first. During a joint change, the voters of
/// both sets are voters.
pub fn member_changes(before: &Membership, after: &Membership, index: u64) -> Vec<StateChange> {
    let mut changes = Vec::new();
    for member in before.members() {
        if after.member(member.id).is_none() {
            changes.push(state_change(index, member, MemberChange::Removed));
        }
    }
    for member in after.members() {
        let Some(known) = before.member(member.id) else {
            changes.push(state_change(index, member, MemberChange::Added));
            continue;
        };
        let was_voter = before.voters().contains(&member.id);
        let is_voter = after.voters().contains(&member.id);
        if is_voter && !was_voter {
            changes.push(state_change(index, member, MemberChange::Promoted));
        } else if was_voter && !is_voter {
            changes.push(state_change(index, member, MemberChange::Demoted));
        }
        if known.peer != member.peer || known.router != member.router || known.admin != member.admin {
            changes.push(state_change(
                index,
                member,
                MemberChange::Readdressed { at: addresses(member) },
            ));
        }
    }
    changes
}

fn state_change(index: u64, member: &Member, how: MemberChange) -> StateChange {
    let what = Changed::Member {
        controller: member.id,
        name: member.name.clone(),
        how,
    };
    StateChange { index, what }
}

fn addresses(member: &Member) -> String {
    format!(
        "peer {}, router {}, admin {}",
        joined(&member.peer),
        joined(&member.router),
        joined(&member.admin)
    )
}

fn joined(endpoints: &[Endpoint]) -> String {
    endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(" ")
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
