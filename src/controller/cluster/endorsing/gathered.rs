//! The endorsements that a controller has collected for its newest list, and for lists that it has not applied yet. It
//! does no I/O.
//!
//! The `store` that the methods take has the trusted CA certificates, against which endorsements are verified.
//!
//! Terms: endorsement in `domain/list/endorsement.rs`.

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
    /// The newest list that this controller has derived; `None` before the first.
    derived: Option<DerivedList>,
    /// The verified endorsements of `derived`, by signer.
    endorsements: BTreeMap<ControllerId, Endorsement>,
    /// The latest endorsement of each controller for a list that this one has not applied yet. Only the signer itself
    /// can put one here, and its signature is verified once the list is known.
    early: BTreeMap<ControllerId, (Digest, Endorsement)>,
    /// The content of the file in which the published list is saved.
    saved: Vec<u8>,
}

impl EndorsementSet {
    pub(super) fn is_saved(&self, payload: &[u8]) -> bool {
        self.saved == payload
    }

    /// Records that the file of the published list now has this content.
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
    /// it. The early endorsements of the new list are verified now, and all other early ones are dropped.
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

    /// Accepts a valid endorsement of the derived list, and returns whether it did. `sender` is the controller that the
    /// endorsement came from, or `None` if it was passed on or read from disk. Only its signer can replace an existing
    /// endorsement, as after a change of its certificate, because an endorsement that was passed on may be older.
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
            tracing::warn!(%controller, %why, "rejected a signature of the controller list");
        }
        let is_valid = signers.contains(&endorsement.controller);
        if is_valid {
            self.endorsements.insert(endorsement.controller, endorsement);
        }
        is_valid
    }

    /// Accepts what was sent as endorsements of the list with the digest `list`, and returns whether any was new. If
    /// that is not the derived list, they are ignored without a warning, because they may just be late.
    pub(super) fn take_for(
        &mut self,
        list: Digest,
        sender: Option<ControllerId>,
        endorsements: impl Iterator<Item = Endorsement>,
        store: &CredentialStore,
    ) -> bool {
        if self.derived.as_ref().is_none_or(|derived| derived.digest != list) {
            return false;
        }
        let mut has_news = false;
        for endorsement in endorsements {
            has_news |= self.take(sender, endorsement, store);
        }
        has_news
    }

    /// Keeps a controller's endorsement of a list that is not applied here yet.
    pub(super) fn take_early(&mut self, by: ControllerId, digest: Digest, endorsement: Endorsement) {
        let room = self.early.len() < EARLY_MAX || self.early.contains_key(&by);
        if endorsement.controller == by && room {
            self.early.insert(by, (digest, endorsement));
        }
    }

    /// Verifies the endorsements again, and drops those that fail, as they do once their certificates have expired.
    pub(super) fn expire(&mut self, store: &CredentialStore) {
        let Some(derived) = &self.derived else { return };
        let (valid_signers, _) = store.signers(&derived.bytes, &self.endorsements());
        self.endorsements.retain(|signer, _| valid_signers.contains(signer));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::{Duration, SystemTime};

    use super::*;
    use pilothouse_domain::fixtures::Draft;
    use pilothouse_domain::principal::{Principal, RoleKind};
    use pilothouse_tls::CredentialFiles;
    use pilothouse_tls::authority::{
        Issuer, LeafSpec, Request, ValidityPeriod, make_request, write_certificates, write_key,
    };

    fn controller(folder: &Path) -> CredentialStore {
        let valid = ValidityPeriod::starting(SystemTime::now(), Duration::from_hours(24));
        let issuer = Issuer::create(&"example.org".parse().unwrap(), RoleKind::Controller, valid).unwrap();
        let principal: Principal = "spiffe://example.org/controller/1".parse().unwrap();
        let made = make_request(&principal).unwrap();
        let leaf = LeafSpec {
            principal,
            dns: Vec::new(),
            ips: Vec::new(),
            valid,
        };
        let chain = issuer.sign(&Request::from_der(&made.request_der).unwrap(), &leaf);
        let files = CredentialFiles {
            certificate: folder.join("chain"),
            key: folder.join("key"),
            ca_controllers: folder.join("anchors"),
            ca_routers: None,
            ca_admins: None,
            router_issuer: None,
            trust_domain: None,
            expected: RoleKind::Controller,
        };
        write_certificates(&files.certificate, &chain.unwrap()).unwrap();
        write_certificates(&files.ca_controllers, &issuer.certificate_pem()).unwrap();
        write_key(&files.key, &made.key).unwrap();
        CredentialStore::open(files).unwrap()
    }

    #[test]
    fn answer_about_an_earlier_list_is_not_judged_against_the_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let store = controller(folder.path());
        let list = |index| Draft::new(&[&[1, 2, 3]], &[]).version(1, index).list();
        let [earlier, new] = [7, 8].map(|index| DerivedList::new(&list(index)));
        let signed = || store.current().endorse(&new.bytes).into_iter();
        let mut gathered = EndorsementSet::default();
        gathered.derive(&new.list, &store);

        assert!(!gathered.take_for(earlier.digest, None, signed(), &store));
        assert!(gathered.take_for(new.digest, None, signed(), &store));
    }
}
