//! The endorsements that a controller has collected for its newest list, and for lists that it has not applied yet. It
//! does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use pilothouse_domain::controller_list::{ControllerList, Digest};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_rpc::list_codec;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::endorsement::Endorsement;

/// Most controllers whose early endorsements are kept.
const EARLY_MAX: usize = 64;

/// A list that this controller derived from its own log, with its encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DerivedList {
    pub(super) list: ControllerList,
    pub(super) bytes: Bytes,
    pub(super) digest: Digest,
}

impl DerivedList {
    pub(super) fn new(list: &ControllerList) -> Self {
        let bytes = list_codec::encode(list, ProtocolVersion::STRUCTURED);
        Self {
            list: list.clone(),
            digest: list_codec::digest(&bytes),
            bytes,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct EndorsementSet {
    derived: Option<DerivedList>,
    endorsements: BTreeMap<ControllerId, Endorsement>,
    /// The latest endorsement of each controller for a list that this one has not applied yet. Only the signer itself
    /// can put one here, and its signature is verified once the list is known.
    early: BTreeMap<ControllerId, (Digest, Endorsement)>,
    /// Content of the file.
    saved: Vec<u8>,
}

impl EndorsementSet {
    pub(super) fn is_saved(&self, payload: &[u8]) -> bool {
        self.saved == payload
    }

    pub(super) fn saved(&mut self, payload: Vec<u8>) {
        self.saved = payload;
    }

    pub(super) fn derived(&self) -> Option<&DerivedList> {
        self.derived.as_ref()
    }

    pub(super) fn signers(&self) -> BTreeSet<ControllerId> {
        self.endorsements.keys().copied().collect()
    }

    pub(super) fn endorsements(&self) -> Vec<Endorsement> {
        self.endorsements.values().cloned().collect()
    }

    pub(super) fn of(&self, signer: ControllerId) -> Option<&Endorsement> {
        self.endorsements.get(&signer)
    }

    /// Sets the derived list, and returns whether it is a new one. Endorsements of the previous list do not count for
    /// it.
    pub(super) fn derive(&mut self, list: &ControllerList, store: &CredentialStore) -> bool {
        if self.derived.as_ref().is_some_and(|derived| derived.list == *list) {
            return false;
        }
        let derived = DerivedList::new(list);
        let digest = derived.digest;
        self.derived = Some(derived);
        self.endorsements.clear();
        for (early, endorsement) in std::mem::take(&mut self.early).into_values() {
            if early == digest {
                self.take(Some(endorsement.controller), endorsement, store);
            }
        }
        true
    }

    /// Accepts a valid endorsement of the derived list, and returns whether it did. An existing one is replaced only by
    /// another from its signer itself, as after a change of its certificate: a forwarded one may be older.
    pub(super) fn take(
        &mut self,
        sender: Option<ControllerId>,
        endorsement: Endorsement,
        store: &CredentialStore,
    ) -> bool {
        let Some(derived) = &self.derived else { return false };
        let known = self.endorsements.get(&endorsement.controller);
        if known.is_some_and(|known| sender != Some(endorsement.controller) || *known == endorsement) {
            return false;
        }
        let (signers, rejected) = store.signers(&derived.bytes, std::slice::from_ref(&endorsement));
        for (controller, why) in rejected {
            tracing::warn!(%controller, %why, "rejected an endorsement of the controller list");
        }
        let good = signers.contains(&endorsement.controller);
        if good {
            self.endorsements.insert(endorsement.controller, endorsement);
        }
        good
    }

    /// Keeps a controller's endorsement of a list that is not applied here yet.
    pub(super) fn take_early(&mut self, by: ControllerId, digest: Digest, endorsement: Endorsement) {
        let room = self.early.len() < EARLY_MAX || self.early.contains_key(&by);
        if endorsement.controller == by && room {
            self.early.insert(by, (digest, endorsement));
        }
    }

    /// Drops the endorsements whose certificates have expired.
    pub(super) fn expire(&mut self, store: &CredentialStore) {
        let Some(derived) = &self.derived else { return };
        let (good, _) = store.signers(&derived.bytes, &self.endorsements());
        self.endorsements.retain(|signer, _| good.contains(signer));
    }
}
