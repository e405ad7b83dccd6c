//! One note, and what the notes mean for the restore of a snapshot. Nothing here does I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{ClusterId, TokenId};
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
    pub fn of(status: &StatusResponse) -> Option<Self> {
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

/// An owner of certificates is written as `router/ID` or `admin/NAME`. A revoked token counts as a ban of `token/ID`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The cluster runs in this epoch, or an invitation would begin it.
    Epoch,
    /// Without any owner, this says that the bans from before this epoch have been [carried](Fact::CARRIED) into it.
    Ban(Vec<String>),
    Unban(String),
    /// A router got a token at this time, in seconds since 1970, with which it may return despite its ban.
    Token {
        owner: String,
        at_s: u64,
    },
}

impl Note {
    pub fn bans_an_owner(&self) -> bool {
        matches!(&self.fact, Fact::Ban(owners) if owners.iter().any(|owner| parse_owner(owner).is_ok()))
    }
}

impl Fact {
    pub const CARRIED: Self = Self::Ban(Vec::new());

    pub fn revocation(token: TokenId) -> Self {
        Self::Ban(vec![token_name(token)])
    }
}

fn token_name(token: TokenId) -> String {
    format!("token/{token}")
}

pub fn is_revoked(notes: &[Note], token: TokenId) -> bool {
    let name = token_name(token);
    let mut facts = notes.iter().map(|note| &note.fact);
    facts.any(|fact| matches!(fact, Fact::Ban(owners) if owners.contains(&name)))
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

/// The noted bans that the cluster's last recovery has lost, unless they have been carried into its epoch.
pub fn lost_bans(notes: &[Note], status: &StatusResponse) -> Vec<CarriedBan> {
    let Some((now, epoch)) = Position::of(status).zip(Epoch::new(status.recovered_epoch)) else {
        return Vec::new();
    };
    let mut of_this_epoch = notes
        .iter()
        .filter(|note| note.position.cluster == now.cluster && note.position.epoch == now.epoch);
    if of_this_epoch.any(|note| matches!(&note.fact, Fact::Ban(owners) if owners.is_empty())) {
        return Vec::new();
    }
    let first_lost = Position {
        epoch,
        index: status.recovered_index + 1,
        ..now
    };
    // A ban of this epoch is in effect, or another operator has lifted it.
    let mut relevant = notes.to_vec();
    relevant.retain(|note| note.position.epoch < now.epoch || !matches!(note.fact, Fact::Ban(_)));
    carried_bans(&relevant, first_lost)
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

    #[test]
    fn recovery_loses_only_the_bans_after_its_last_entry_until_they_are_carried() {
        let note = |epoch, index, fact| Note {
            position: position(1, epoch, index),
            fact,
        };
        let ban = |owner: &str| Fact::Ban(vec![owner.into()]);
        let mut notes = vec![
            note(1, 10, ban("admin/known")),
            note(1, 11, ban("admin/lost")),
            note(1, 12, ban("admin/lifted")),
            note(1, 13, Fact::revocation(TokenId::from_u128(4))),
            note(5, 11, Fact::Epoch),
            note(5, 12, Fact::Unban("admin/lifted".into())),
            note(5, 13, ban("admin/new")),
        ];
        let mut status = StatusResponse {
            cluster_id: ClusterId::from_u128(1).to_bytes().into(),
            epoch: 5,
            ..StatusResponse::default()
        };
        assert_eq!(lost_bans(&notes, &status), [], "the origin is unknown");
        status.recovered_epoch = 1;
        status.recovered_index = 10;
        let lost = Vec::from_iter(lost_bans(&notes, &status).iter().map(|ban| owner_name(&ban.owner)));
        assert_eq!(lost, ["admin/lost"]);
        notes.push(note(5, 14, Fact::CARRIED));
        assert_eq!(lost_bans(&notes, &status), []);
        assert_eq!(
            [4, 5].map(|id| is_revoked(&notes, TokenId::from_u128(id))),
            [true, false]
        );
    }
}
