//! One note, and what the notes mean for the restore of a snapshot. Nothing here does I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::principal::Role;
use pilothouse_domain::recovery::CarriedBan;
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::admin::StatusResponse;

/// A place in the history of a cluster. Unlike a time, it does not depend on any clock.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Position {
    pub cluster: ClusterId,
    pub epoch: Epoch,
    /// The index of a committed log entry.
    pub index: u64,
}

impl Position {
    pub(super) fn of(status: &StatusResponse) -> Option<Self> {
        // A follower may not have applied the change that was just made, but knows how far other members are.
        let applied = status.members.iter().map(|member| member.applied_index);
        Some(Self {
            cluster: ClusterId::from_slice(&status.cluster_id)?,
            epoch: Epoch::new(status.epoch)?,
            index: applied.fold(status.committed_index, u64::max),
        })
    }

    pub fn of_snapshot(state: &ClusterState) -> Option<Self> {
        let identity = state.identity?;
        Some(Self {
            cluster: identity.cluster,
            epoch: identity.epoch,
            index: state.applied?.index,
        })
    }
}

/// These names live in files, and must not change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Note {
    #[serde(flatten)]
    pub position: Position,
    pub fact: Fact,
}

/// An owner of certificates is written as `router/ID` or `admin/NAME`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The cluster runs in this epoch, or an invitation would begin it.
    Epoch,
    Ban(Vec<String>),
    Unban(String),
    /// A router got a token at this time, in seconds since 1970, with which it may return despite its ban.
    Token {
        owner: String,
        at_s: u64,
    },
}

pub fn parse_owner(text: &str) -> Result<Role, &'static str> {
    const FORM: &str = "write router/ID or admin/NAME";
    let (kind, id) = text.split_once('/').ok_or(FORM)?;
    match Role::parse(kind, id) {
        Ok(owner @ (Role::Router(_) | Role::Admin(_))) => Ok(owner),
        _ => Err(FORM),
    }
}

pub fn owner_name(owner: &Role) -> String {
    match owner {
        Role::Router(id) => format!("router/{id}"),
        Role::Admin(name) | Role::Viewer(name) => format!("admin/{name}"),
        Role::Controller(id) => format!("controller/{id}"),
    }
}

pub fn epochs(notes: &[Note], cluster: ClusterId) -> Vec<Epoch> {
    let positions = notes.iter().map(|note| note.position);
    let own = positions.filter(|position| position.cluster == cluster);
    own.map(|position| position.epoch).collect()
}

/// The bans of the snapshot's cluster that were made at its position or later, and were not lifted since. The snapshot
/// may already have those at its very position.
pub fn carried_bans(notes: &[Note], snapshot: Position) -> Vec<CarriedBan> {
    let order = |position: Position| (position.epoch, position.index);
    let mut later = Vec::from_iter(notes);
    later.retain(|note| note.position.cluster == snapshot.cluster && order(note.position) >= order(snapshot));
    later.sort_by_key(|note| order(note.position));
    let mut bans = BTreeMap::new();
    for note in later {
        match &note.fact {
            Fact::Epoch => {}
            Fact::Ban(owners) => bans.extend(owners.iter().map(|owner| (owner, None))),
            Fact::Unban(owner) => _ = bans.remove(owner),
            // Only the first token after a ban counts, because the router may have enrolled with that one.
            Fact::Token { owner, at_s } => _ = bans.get_mut(owner).map(|before_s| before_s.get_or_insert(*at_s)),
        }
    }
    let mut carried = Vec::new();
    for (name, before_s) in bans {
        carried.extend(parse_owner(name).map(|owner| CarriedBan { owner, before_s }));
    }
    carried
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(cluster: u128, epoch: u32, index: u64) -> Position {
        Position {
            cluster: ClusterId::from_u128(cluster),
            epoch: Epoch::new(epoch).unwrap(),
            index,
        }
    }

    #[test]
    fn carries_only_later_bans_of_this_cluster_that_were_not_lifted() {
        let ban = |owner: &str| Fact::Ban(vec![owner.into()]);
        let token = |owner: &str, at_s| Fact::Token {
            owner: owner.into(),
            at_s,
        };
        let notes = [
            (position(1, 2, 9), ban("admin/earlier")),
            (position(1, 1, 99), ban("admin/earlier-epoch")),
            (position(2, 2, 11), ban("admin/other-cluster")),
            (position(1, 2, 11), ban("admin/later")),
            (position(1, 3, 1), ban("admin/later-epoch")),
            (position(1, 2, 13), Fact::Unban("admin/lifted".into())),
            (position(1, 2, 12), ban("admin/lifted")),
            (position(1, 2, 14), ban("router/back")),
            (position(1, 2, 15), token("router/back", 50)),
            (position(1, 2, 16), token("router/back", 60)),
            (position(1, 2, 17), token("router/twice", 50)),
            (position(1, 2, 18), ban("router/twice")),
            (position(1, 2, 19), token("router/never", 50)),
        ];
        let notes = notes.map(|(position, fact)| Note { position, fact });
        let carried = carried_bans(&notes, position(1, 2, 10));
        let carried = Vec::from_iter(carried.iter().map(|ban| (owner_name(&ban.owner), ban.before_s)));
        let expected = [
            ("admin/later", None),
            ("admin/later-epoch", None),
            ("router/back", Some(50)),
            ("router/twice", None),
        ];
        assert_eq!(carried, expected.map(|(owner, before_s)| (owner.to_owned(), before_s)));
    }
}
