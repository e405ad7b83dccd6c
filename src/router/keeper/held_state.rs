//! What a router holds, and how offers and contacts with controllers change it. Nothing here does I/O.
//!
//! Terms: floor, hold, reserve, retired in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`; rank in
//! `domain/list/endorsement.rs`.

use std::collections::BTreeSet;

use super::{Answer, SessionPeer};
use crate::candidates::KnownControllers;
use crate::list_store::{Generation, RESERVE_MAX, ReserveController, SavedState, Trust};
use crate::reporting::status::Source;
use pilothouse_domain::acceptance::{Held, HeldList};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};

/// Everything that a router holds: lists, trust and fallback controllers.
#[derive(Debug, Clone)]
pub struct HeldState {
    /// The input for judging offers. It repeats the list of `current`, and has a copy of the fields of `trust`.
    pub held: Held,
    /// The list in use, with its canonical bytes.
    pub current: Option<Generation>,
    /// The list before the one in use.
    pub previous: Option<HeldList>,
    /// The router's cluster, its floor and the retired controllers.
    pub trust: Trust,
    /// Controllers held since the last contact with a member of the newest list; the newest last.
    pub reserve: Vec<ReserveController>,
    /// Origin of the list in use.
    pub source: Source,
    /// Seeds from the configuration.
    pub seeds: Vec<Endpoint>,
    /// Whether to try removed controllers as well, because too few others respond.
    pub last_resort: bool,
}

impl HeldState {
    /// Starts with the best list in a data directory. If the newest list is lost, the previous one is used only if its
    /// rank is not below that of the floor. Otherwise it may be a false list that the newest one had corrected, so it
    /// only provides addresses.
    pub fn from_loaded(loaded: SavedState, seeds: Vec<Endpoint>) -> Self {
        let outranked = |list: &Generation| loaded.trust.floor.is_some_and(|floor| list.held.rank < floor.rank);
        let (source, current, previous) = match (loaded.current, loaded.previous) {
            (Some(current), previous) => (Source::Newest, Some(current), previous),
            (None, Some(previous)) if outranked(&previous) => (Source::Seeds, None, Some(previous)),
            (None, Some(previous)) => (Source::Previous, Some(previous), None),
            (None, None) => (Source::Seeds, None, None),
        };
        let held = Held {
            cluster: loaded.trust.cluster,
            floor: loaded.trust.floor,
            cosigned: loaded.trust.cosigned.clone(),
            list: current.as_ref().map(|current| current.held.clone()),
            ..Held::default()
        };
        let previous = previous.map(|previous| previous.held);
        Self {
            held,
            current,
            previous,
            trust: loaded.trust,
            reserve: loaded.reserve,
            source,
            seeds,
            last_resort: false,
        }
    }

    /// Continues from the state of an earlier keeper in this process if that is newer, because it may not have been
    /// saved. `self` is the state from the disk. Also returns whether the disk lags behind, so that a save is needed.
    pub fn resumed(mut self, earlier: Option<&Self>) -> (Self, bool) {
        let Some(earlier) = earlier else { return (self, false) };
        // Meanwhile an operator may have assigned the router to another cluster.
        if self.trust.cluster.is_some_and(|now| earlier.trust.cluster != Some(now)) {
            return (self, false);
        }
        // Without a list, the cluster may come from the configuration only.
        self.trust.cluster = earlier.trust.cluster;
        self.held.cluster = earlier.trust.cluster;
        // A place orders lists and floors by rank first, and then by version.
        let version = |state: &Self| state.held.list.as_ref().map(|held| held.floor().place());
        let floor = |state: &Self| state.trust.floor.map(|floor| floor.place());
        if version(&self) < version(earlier) {
            return (earlier.clone(), true);
        }
        let lags = floor(&self) < floor(earlier);
        if lags {
            self.trust.floor = earlier.trust.floor;
            self.held.floor = earlier.trust.floor;
        }
        (self, lags)
    }

    /// Puts a list into use. The controllers of the replaced list are added to the reserve, except for retired ones.
    pub fn adopt(&mut self, generation: Generation) {
        self.trust.raise(&generation);
        let replaced = self.held.list.replace(generation.held.clone());
        for controller in replaced.iter().flat_map(|replaced| replaced.list.controllers()) {
            self.reserve
                .retain(|reserved| reserved.id != controller.id || reserved.endpoints != controller.endpoints);
            self.reserve.push(ReserveController {
                id: controller.id,
                endpoints: controller.endpoints.clone(),
            });
        }
        self.reserve
            .retain(|reserved| !self.trust.retired.contains(&reserved.id));
        let excess = self.reserve.len().saturating_sub(RESERVE_MAX);
        self.reserve.drain(..excess);
        self.held.cluster = self.trust.cluster;
        self.held.floor = self.trust.floor;
        self.held.cosigned.clone_from(&self.trust.cosigned);
        self.held.hints.clear();
        self.previous = replaced.or(self.previous.take());
        self.current = Some(generation);
        self.source = Source::Newest;
    }

    /// Forgets the floor, the retired controllers and the last list that two controllers signed, when an operator
    /// resets the trust. The router keeps its cluster, and the held list stays in use.
    pub(super) fn forget_floor(&mut self) {
        self.trust = Trust {
            cluster: self.trust.cluster,
            ..Trust::default()
        };
        self.held.floor = None;
        self.held.retired = BTreeSet::new();
        self.held.cosigned = None;
    }

    /// Handles contact with a controller. A member of the newest list that responds at its listed address confirms the
    /// list: the reserve is cleared, and the controllers that the list retires are avoided from now on. Unless a
    /// majority of the voters and at least two controllers signed the list, the controller that delivered it cannot
    /// confirm it. Returns whether anything changed.
    pub fn contact(&mut self, from: &SessionPeer) -> bool {
        let Some(current) = self.current.as_ref().filter(|_| self.source == Source::Newest) else {
            return false;
        };
        let member = from.id.filter(|id| self.is_member(from.cluster, *id));
        let list = current.held.list.clone();
        let is_at_listed_address = member
            .and_then(|id| list.get(id))
            .is_some_and(|listed| listed.endpoints.contains(&from.endpoint));
        let can_confirm = current.held.is_cosigned() || member != current.offered_by;
        if !can_confirm || !is_at_listed_address {
            return false;
        }
        let cleared = !self.reserve.is_empty();
        self.reserve.clear();
        self.trust.retire(&list) || cleared
    }

    /// Whether this controller is a member of the newest list, and that list is in use. Contact with it resolves the
    /// conditions which say that the router runs on its previous list or on its seeds. This test is weaker than the
    /// confirmation in `contact`.
    pub fn is_confirmed_by(&self, from: &SessionPeer) -> bool {
        self.source == Source::Newest && from.id.is_some_and(|id| self.is_member(from.cluster, id))
    }

    /// Whether the list in use names this controller of this cluster.
    pub fn is_member(&self, cluster: Option<ClusterId>, id: ControllerId) -> bool {
        let list = self.held.list.as_ref().map(|held| &held.list);
        list.is_some_and(|list| cluster == Some(list.identity().cluster) && list.get(id).is_some())
    }

    /// The controller addresses that sessions choose from.
    pub fn known(&self) -> KnownControllers {
        KnownControllers {
            cluster: self.trust.cluster,
            list: self.held.list.as_ref().map(|held| held.list.clone()),
            reserve: self.reserve.clone(),
            previous: self.previous.as_ref().map(|previous| previous.list.clone()),
            hints: self.held.hints.clone(),
            seeds: self.seeds.clone(),
            retired: self.trust.retired.clone(),
            last_resort: self.last_resort,
        }
    }

    /// The acknowledgement for an offer equal to the held list.
    pub(super) fn acknowledged(&self) -> Answer {
        let held = self
            .held
            .list
            .as_ref()
            .expect("only called when a structured list is held");
        Answer::Ack {
            version: Some(held.list.version()),
            digest: held.digest,
            rank: held.rank,
        }
    }

    /// The held version for log lines.
    pub(super) fn version_text(&self) -> String {
        self.held
            .list
            .as_ref()
            .map_or_else(|| "none".into(), |held| held.list.version().to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::generation;
    use pilothouse_domain::endorsement::Rank;

    #[test]
    fn uses_a_list_below_the_rank_of_the_floor_only_for_addresses() {
        let (unsigned, mut signed) = (generation(5, &[1, 2]), generation(6, &[1, 2]));
        signed.held.rank = Rank::Majority;
        let mut trust = Trust::default();
        trust.raise(&unsigned);
        let loaded = |trust: &Trust| {
            let (previous, trust) = (Some(unsigned.clone()), trust.clone());
            SavedState {
                previous,
                trust,
                ..SavedState::default()
            }
        };
        assert_eq!(
            HeldState::from_loaded(loaded(&trust), Vec::new()).source,
            Source::Previous
        );
        trust.raise(&signed);
        let state = HeldState::from_loaded(loaded(&trust), Vec::new());
        assert!(state.source == Source::Seeds && state.held.list.is_none());
        assert_eq!(state.known().previous, Some(unsigned.held.list));
    }

    #[test]
    fn configured_cluster_survives_a_restart_without_a_list() {
        let trust = Trust {
            cluster: Some(ClusterId::from_u128(7)),
            ..Trust::default()
        };
        let earlier = HeldState::from_loaded(
            SavedState {
                trust,
                ..SavedState::default()
            },
            Vec::new(),
        );
        let (state, _) = HeldState::from_loaded(SavedState::default(), Vec::new()).resumed(Some(&earlier));
        assert_eq!(state.known().cluster, earlier.trust.cluster);
    }
}
