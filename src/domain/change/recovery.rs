//! Recovers a cluster that lost its majority for good, from the data of one controller or from a snapshot.
//!
//! That controller, the survivor, continues alone in a later epoch, so routers prefer its lists to all earlier ones.
//! All other former members stay removed, so that none of them can act for the cluster if it returns.
//!
//! Terms: epoch in `guide/concepts.md`.

use std::collections::BTreeSet;

use crate::identity::ids::{ControllerId, Incarnation, RecoveryId};
use crate::identity::principal::Role;
use crate::list::acceptance::EPOCH_AHEAD_S_MAX;
use crate::list::controller_list::{ClusterIdentity, Epoch};
use crate::list::membership::{MEMBER_ID_MAX, Member, Membership};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::state::{ClusterState, LogPosition};

/// The controller that continues alone.
#[derive(Debug, Clone)]
pub struct Survivor {
    /// Its record in the new membership.
    pub member: Member,
    /// The id of the data directory that the state comes from; `None` if it comes from a snapshot alone. The survivor
    /// may keep a member's id only if this is that member's directory.
    pub before: Option<Incarnation>,
    /// The time of the recovery in seconds since 1970, which becomes its epoch. For the invitation of a restore, this is
    /// the result of [`epoch_for_restore`].
    pub now_s: u64,
    /// A random number, which distinguishes two recoveries of one epoch.
    pub random: u64,
}

/// Why a state cannot be recovered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotRecoverable {
    /// The cluster had not been founded yet.
    #[error("no state of a cluster is left in this data: recover another member, or restore a snapshot")]
    NotFounded,
    /// The id belonged to a member with another data directory.
    #[error(
        "controller id {id} belonged to a member whose data is not here: ids are never reused; \
         give this controller the id {next}, and a certificate for it"
    )]
    IdUsed {
        /// The id that the survivor asked for.
        id: ControllerId,
        /// An unused id that the survivor can take instead.
        next: ControllerId,
    },
    /// The epoch, term or log index has reached its maximum.
    #[error("its epoch, term or log index has reached the maximum")]
    NoRoom,
}

/// Returns the state with which the survivor continues alone. It keeps the routers, bans and tokens, and the survivor's
/// own services.
pub fn recovered_state(state: ClusterState, survivor: Survivor) -> Result<ClusterState, NotRecoverable> {
    let Survivor {
        member,
        before,
        now_s,
        random,
    } = survivor;
    let (Some(identity), Some(applied)) = (state.identity, state.applied) else {
        return Err(NotRecoverable::NotFounded);
    };
    let known = state
        .membership
        .as_ref()
        .and_then(|applied| applied.membership.member(member.id));
    let is_same_directory = known.is_some_and(|known| Some(known.incarnation) == before);
    if state.used_ids.contains(&member.id) && !is_same_directory {
        return Err(NotRecoverable::IdUsed {
            id: member.id,
            next: state.next_id(),
        });
    }
    // The time serves as the epoch, so that a later recovery from an older snapshot still gets a later epoch.
    let next_epoch = identity.epoch.get().checked_add(1).ok_or(NotRecoverable::NoRoom)?;
    let epoch = Epoch::new(next_epoch.max(u32::try_from(now_s).unwrap_or(0))).ok_or(NotRecoverable::NoRoom)?;
    // The new membership is applied as if it were the next log entry, in a new term.
    let position = LogPosition {
        term: applied.term.checked_add(1).ok_or(NotRecoverable::NoRoom)?,
        index: applied.index.checked_add(1).ok_or(NotRecoverable::NoRoom)?,
    };
    let mut state = state;
    state.identity = Some(ClusterIdentity {
        cluster: identity.cluster,
        epoch,
        recovery: Some(recovery_id(identity.epoch, applied.index, random)),
    });
    // The announced builds and starts belong to the previous epoch.
    state.announcements.clear();
    keep_servers_drained(&mut state);
    let services = state.services().with_drained(BTreeSet::new());
    let alone = Membership::new(vec![BTreeSet::from([member.id])], [member]);
    state.apply_membership(position, alone.with_services(services));
    if let Some(membership) = &mut state.membership {
        // The previous list belongs to the previous epoch.
        membership.previous_log_index = None;
    }
    Ok(state)
}

/// A recovery's id has 32 bits for the former epoch, this many for the last log index of that epoch, and as many random
/// bits. So every controller knows which changes the recovery has lost, at any feature level.
const ORIGIN_INDEX_BITS: u32 = 48;
const ORIGIN_INDEX_MAX: u64 = (1 << ORIGIN_INDEX_BITS) - 1;

fn recovery_id(former: Epoch, last_index: u64, random: u64) -> RecoveryId {
    let origin = (u128::from(former.get()) << ORIGIN_INDEX_BITS) | u128::from(last_index.min(ORIGIN_INDEX_MAX));
    RecoveryId::from_u128((origin << ORIGIN_INDEX_BITS) | u128::from(random & ORIGIN_INDEX_MAX))
}

/// The epoch and the last log index of the state from which this one was recovered or restored; `None` if it was not.
/// Up to version 0.13 all bits of the id were random, and then almost never name an earlier position.
pub fn recovered_from(state: &ClusterState) -> Option<(Epoch, u64)> {
    let identity = state.identity?;
    let origin = u128::from_be_bytes(identity.recovery?.to_bytes()) >> ORIGIN_INDEX_BITS;
    let epoch = Epoch::new(u32::try_from(origin >> ORIGIN_INDEX_BITS).ok()?)?;
    let index = u64::try_from(origin & u128::from(ORIGIN_INDEX_MAX)).ok()?;
    (epoch < identity.epoch && index < state.applied_index()).then_some((epoch, index))
}

/// Turns the drain of each host into drains of its stored servers, as a removal does. The survivor itself must serve
/// routers, and the other members are gone.
fn keep_servers_drained(state: &mut ClusterState) {
    let drained = std::mem::take(&mut state.drained);
    let Some(applied) = &state.membership else { return };
    for member in drained {
        let definitions = state
            .definitions
            .with_host_drained(member, &applied.membership, state.time_ms);
        state.definitions = definitions.into();
    }
}

/// Fewest ids that are skipped after a state that may be old.
const SKIPPED_IDS_MIN: u64 = 50;

/// Prepares a state that may be old, such as that of a snapshot.
///
/// It is unknown which tokens and invitations were used or revoked since, so none of them stays valid. It is also
/// unknown which ids were used since, so the next id follows a gap, and is 101 for a small cluster. Routers that were
/// gone may have returned, so the times since which they were gone are cleared.
pub fn without_stale_grants(mut state: ClusterState) -> ClusterState {
    state.backdate_spared_routers();
    state.tokens = state.revoked_tokens();
    let last_skipped = (state.next_id().get() + SKIPPED_IDS_MIN).next_multiple_of(100);
    state.invitations.clear();
    state.routers.clear_gone_times();
    // New ids follow the highest used one, so marking one id as used skips those below it.
    state.used_ids.extend(ControllerId::new(last_skipped));
    state
}

/// The epoch that the invitation of a restore fixes, so that a second use of it cannot outrank the first. It exceeds the
/// snapshot's epoch, and the epochs that the operator's machine has `seen`.
pub fn epoch_for_restore(state: &ClusterState, seen: &[Epoch], now_s: u64) -> Option<Epoch> {
    // Routers reject an epoch from a clock that was far ahead, so it must not drag every later restore along.
    let plausible = seen.iter().copied();
    let plausible = plausible.filter(|epoch| u64::from(epoch.get()) < now_s + EPOCH_AHEAD_S_MAX);
    let highest = plausible.chain(state.identity.map(|identity| identity.epoch)).max()?;
    Epoch::new(highest.get().checked_add(1)?.max(u32::try_from(now_s).unwrap_or(0)))
}

/// A ban that is newer than a snapshot, and that a restore adds to the snapshot's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarriedBan {
    pub owner: Role,
    /// If a router got a new token after its ban, the time of that in seconds since 1970. Only its older certificates
    /// are then rejected.
    pub before_s: Option<u64>,
}

/// Adds bans to a state, and raises its feature level to one that can store them.
pub fn with_bans(mut state: ClusterState, bans: &[CarriedBan]) -> ClusterState {
    for ban in bans {
        let level = match (&ban.owner, ban.before_s) {
            (Role::Router(router), None) => {
                state.routers.remove(router);
                state.banned.insert(router.clone());
                FeatureLevel::TWO
            }
            (Role::Router(router), Some(before_s)) => {
                let since_s = state.certified_since_s.entry(router.clone()).or_default();
                *since_s = before_s.max(*since_s);
                FeatureLevel::FIVE
            }
            (Role::Admin(admin) | Role::Viewer(admin), _) => {
                state.banned_admins.insert(admin.clone());
                FeatureLevel::FIVE
            }
            (Role::Controller(_), _) => continue,
        };
        state.level = state.level.max(Some(level));
    }
    state
}

/// A restore leaves this many ids to the cluster that went on after the snapshot, and to its manual recoveries.
const IDS_LEFT_BY_A_RESTORE: u64 = 10_000;
/// A restored controller and the hosts that it invites take their ids from one block of this size.
const IDS_PER_BLOCK: u64 = 100;
/// A restore picks one of this many blocks. More blocks would make the ids wider than seven or eight digits.
const RESTORE_BLOCKS: u64 = 100_000;

/// The id for a controller that is restored from this state; `None` if the state has used the highest ids.
///
/// Later members count upwards from that id, so it must be far from the id of any other restore of the same snapshot.
/// Neither a clock nor the CA's directory can ensure that: a clock may be wrong, and the CA may come from a backup.
pub fn id_for_restore(state: &ClusterState, random: u64) -> Option<ControllerId> {
    let ids = state.used_ids.iter().map(|id| id.get());
    let highest = ids.filter(|id| *id <= MEMBER_ID_MAX).max().unwrap_or(0);
    let first = (highest + IDS_LEFT_BY_A_RESTORE).next_multiple_of(IDS_PER_BLOCK);
    let blocks = RESTORE_BLOCKS.min(MEMBER_ID_MAX.checked_sub(first)? / IDS_PER_BLOCK);
    ControllerId::new(first + random.checked_rem(blocks)? * IDS_PER_BLOCK + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::identity::ids::ClusterId;
    use crate::list::controller_list::ListState;
    use crate::list::membership::next_id;
    use crate::list::services::Address;
    use crate::list::services::definitions::Definition;

    fn member(n: u64, incarnation: u128) -> Member {
        Member {
            incarnation: Incarnation::from_u128(incarnation),
            ..fixtures::member(n)
        }
    }

    fn survivor(n: u64, before: Option<u128>, now_s: u64) -> Survivor {
        Survivor {
            member: member(n, 77),
            before: before.map(Incarnation::from_u128),
            now_s,
            random: 9,
        }
    }

    fn state() -> ClusterState {
        let cluster = ClusterId::from_u128(7);
        let members: Vec<_> = (1..=3).map(|n| member(n, n.into())).collect();
        let voters = members.iter().map(|member| member.id).collect();
        let mut state = ClusterState {
            identity: Some(ClusterIdentity {
                cluster,
                epoch: Epoch::new(5).unwrap(),
                recovery: None,
            }),
            ..ClusterState::default()
        };
        state.apply_membership(
            LogPosition { term: 3, index: 40 },
            Membership::new(vec![voters], members),
        );
        state
    }

    #[test]
    fn epoch_of_a_restore_exceeds_every_plausible_epoch_that_was_seen() {
        const NOW: u32 = 1_800_000_000;
        for (seen, now_s, expected) in [
            (vec![], 0, 6),
            (vec![], NOW, NOW),
            (vec![NOW - 9], NOW, NOW),
            (vec![NOW], NOW, NOW + 1),
            (vec![NOW + 600, 7], NOW, NOW + 601),
            (vec![4_000_000_000], NOW, NOW),
        ] {
            let seen = Vec::from_iter(seen.into_iter().filter_map(Epoch::new));
            assert_eq!(epoch_for_restore(&state(), &seen, now_s.into()), Epoch::new(expected));
        }
    }

    #[test]
    fn carried_bans_reject_their_owners_and_spare_a_new_certificate() {
        let role = |kind, id| Role::parse(kind, id).unwrap();
        let bans = [("admin", "eve", None), ("router", "a", None), ("router", "b", Some(50))];
        let bans = bans.map(|(kind, id, before_s)| CarriedBan {
            owner: role(kind, id),
            before_s,
        });
        let state = with_bans(state(), &bans);
        assert_eq!(state.level, Some(FeatureLevel::FIVE));
        for (kind, id, made_s, is_rejected) in [
            ("admin", "eve", 99, true),
            ("viewer", "eve", 99, true),
            ("admin", "a", 99, false),
            ("router", "a", 99, true),
            ("router", "b", 49, true),
            ("router", "b", 50, false),
            ("router", "eve", 99, false),
        ] {
            let status = state.identity_status(&role(kind, id), Some(made_s));
            assert_eq!(status.banned || status.replaced, is_rejected, "{kind} {id}");
        }
    }

    #[test]
    fn survivor_continues_in_a_later_epoch_without_the_other_members() {
        for (now_s, epoch) in [(0, 6), (1_800_000_000, 1_800_000_000)] {
            let recovered = recovered_state(state(), survivor(2, Some(2), now_s)).unwrap();
            let ListState::Known(list) = recovered.list().unwrap() else {
                panic!("it has a list")
            };
            assert_eq!(list.version().to_string(), format!("{epoch}.42"));
            assert_eq!(
                list.controllers().iter().map(|one| one.id.get()).collect::<Vec<_>>(),
                [2]
            );
            assert_eq!(list.retired().iter().map(|id| id.get()).collect::<Vec<_>>(), [1, 3]);
            assert_eq!(
                (list.predecessor(), recovered.applied),
                (None, Some(LogPosition { term: 4, index: 41 }))
            );
        }
    }

    #[test]
    fn servers_of_a_drained_host_stay_drained_unless_a_service_needs_them() {
        let on_host = |n| -> Address { format!("{}:80", fixtures::member(n).peer[0].host()).parse().unwrap() };
        for (hosts, drained_hosts, expected) in [
            (vec![1, 2, 3], vec![2], vec![2]),
            (vec![1, 2, 3], vec![1], vec![1]),
            (vec![1, 2], vec![1, 2], vec![1]),
            (vec![1, 2, 3], vec![], vec![]),
        ] {
            let mut state = state();
            let definition = Definition {
                addresses: hosts.into_iter().map(on_host).collect(),
                ..Definition::default()
            };
            state.definitions = state.definitions.with(&"db".parse().unwrap(), Some(definition)).into();
            state.drained = drained_hosts.into_iter().map(fixtures::id).collect();
            let recovered = recovered_state(state, survivor(1, Some(1), 0)).unwrap();
            let drained = Vec::from_iter(recovered.definitions.drained.keys().cloned());
            assert_eq!(drained, Vec::from_iter(expected.into_iter().map(on_host)));
            assert!(recovered.drained.is_empty(), "the survivor serves routers");
        }
    }

    #[test]
    fn ids_continue_after_a_gap_if_the_state_may_be_old() {
        let once = without_stale_grants(state());
        assert_eq!(next_id(&once.used_ids).get(), 101);
        assert_eq!(next_id(&without_stale_grants(once).used_ids).get(), 201);
    }

    #[test]
    fn restores_of_one_snapshot_invite_from_separate_blocks() {
        let mut next_ids = Vec::new();
        for random in [0, 1, RESTORE_BLOCKS - 1] {
            let id = id_for_restore(&state(), random).unwrap();
            let mut restorer = survivor(9, None, 0);
            restorer.member.id = id;
            let restored = recovered_state(without_stale_grants(state()), restorer).unwrap();
            next_ids.push(restored.next_id().get());
            assert!(id_for_restore(&restored, 0) > Some(id));
        }
        assert_eq!(next_ids, [10_102, 10_202, 10_010_002]);
    }

    #[test]
    fn id_of_a_restore_stays_below_the_limit() {
        for (highest, has_room) in [
            (MEMBER_ID_MAX - 20_000, true),
            (MEMBER_ID_MAX - 10_050, false),
            (MEMBER_ID_MAX, false),
        ] {
            let mut state = state();
            state.used_ids.extend(ControllerId::new(highest));
            let id = id_for_restore(&state, u64::MAX);
            assert_eq!(id.is_some(), has_room);
            assert!(id.is_none_or(|id| (highest..MEMBER_ID_MAX - 90).contains(&id.get())));
        }
    }

    #[test]
    fn survivor_keeps_its_id_only_with_its_own_data() {
        let next = ControllerId::new(4).unwrap();
        for before in [None, Some(9)] {
            let refused = recovered_state(state(), survivor(2, before, 0)).unwrap_err();
            assert_eq!(
                refused,
                NotRecoverable::IdUsed {
                    id: ControllerId::new(2).unwrap(),
                    next
                }
            );
        }
        assert!(recovered_state(state(), survivor(4, None, 0)).is_ok());
        assert_eq!(
            recovered_state(ClusterState::default(), survivor(4, None, 0)),
            Err(NotRecoverable::NotFounded)
        );
    }

    #[test]
    fn recovery_id_keeps_its_bits_and_says_where_the_recovery_began() {
        assert_eq!(recovered_from(&state()), None);
        let mut recovered = recovered_state(state(), survivor(2, Some(2), 100)).unwrap();
        let id = recovered.identity.unwrap().recovery.unwrap();
        assert_eq!(id.to_string(), "00000005-0000-0000-0028-000000000009");
        assert_eq!(recovered_from(&recovered), Some((Epoch::new(5).unwrap(), 40)));
        let random = RecoveryId::from_u128(0x0000_0005_9e37_79b9_7f4a_7c15_f39c_c060);
        recovered.identity.as_mut().unwrap().recovery = Some(random);
        assert_eq!(recovered_from(&recovered), None);
    }
}
