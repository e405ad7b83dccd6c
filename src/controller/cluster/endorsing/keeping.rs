//! Saves the published list in the data directory, and restores it at the start.
//!
//! The list is saved with its endorsements and its bridge.
//!
//! Terms: bridge in `controller/routers/session/mod.rs`; endorsement, rank in `domain/list/endorsement.rs`.

use prost::Message;

use super::ListSigner;
use pilothouse_domain::acceptance::Content;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endorsement::{Rank, rank};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_ops::blocking;
use pilothouse_proto::store::{EndorsedList, EndorsedLists};
use pilothouse_rpc::list_codec::{self, Publication, endorsement_from_wire};
use pilothouse_tls::CredentialStore;
use pilothouse_tls::endorsement::Endorsement;

/// The encoding for the disk and for peers.
pub(super) fn to_wire(publication: &Publication) -> EndorsedList {
    let encoded = publication.encoding(ProtocolVersion::STRUCTURED);
    EndorsedList {
        list: encoded.bytes.to_vec(),
        endorsements: encoded.endorsements.clone(),
    }
}

/// The list and its endorsements; `None` if the bytes are not a list.
fn from_wire(wire: &EndorsedList) -> Option<(ControllerList, Vec<Endorsement>)> {
    let Content::Structured { list, .. } = list_codec::decode(ProtocolVersion::STRUCTURED.get(), &wire.list, None)
    else {
        return None;
    };
    let endorsements = wire.endorsements.iter().filter_map(endorsement_from_wire).collect();
    let list = list_codec::with_services(ControllerList::try_from(*list).ok()?, &wire.list);
    Some((list, endorsements))
}

impl ListSigner {
    /// Publishes again what was published before the restart, as far as its endorsements are still valid.
    pub(super) async fn restore(&self) {
        let Some(store) = &self.store else { return };
        let file = self.file.clone();
        let payload = match blocking(move || file.load()).await {
            Ok(Some(payload)) => payload,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot read the signatures of the published list; will collect them again");
                return;
            }
        };
        let lists = EndorsedLists::decode(payload.as_slice())
            .map(|saved| saved.lists)
            .unwrap_or_default();
        self.publish_endorsed(store, &lists, Rank::Single);
    }

    /// Publishes a sequence of lists, oldest first, which comes from the disk or from another controller's bridge. Each
    /// list is ranked against the list that is published at that moment. The first list with a rank below `least` ends
    /// the sequence.
    pub(super) fn publish_endorsed(&self, store: &CredentialStore, lists: &[EndorsedList], least: Rank) {
        let _turn = self.publishing.lock();
        for (list, mut endorsements) in lists.iter().filter_map(from_wire) {
            let newest = self.publisher.newest();
            let held = newest.as_deref().map(Publication::held);
            if held.is_some_and(|held| held.rank == Rank::Majority && held.list.version() >= list.version()) {
                continue;
            }
            let bytes = list_codec::encode(&list, ProtocolVersion::STRUCTURED);
            let (signers, _) = store.signers(&bytes, &endorsements);
            endorsements.retain(|endorsement| signers.contains(&endorsement.controller));
            // A sole voter's list normally inherits the rank of the list before it. Passing `Unsigned` as that rank
            // prevents this, because a former sole voter may be the one that lies.
            if rank(&list, held.map(|held| (&*held.list, Rank::Unsigned)), &signers) < least {
                return;
            }
            self.publisher.publish(&list, &endorsements);
        }
    }

    /// Saves the published list. If that fails, its endorsements are collected again after a restart.
    pub(super) async fn save(&self) {
        let Some(newest) = self.publisher.newest() else { return };
        let version = newest.held().list.version();
        let lists = newest
            .bridge()
            .iter()
            .map(|before| to_wire(before))
            .chain([to_wire(&newest)]);
        let payload = EndorsedLists { lists: lists.collect() }.encode_to_vec();
        if self.gathered.lock().is_saved(&payload) {
            return;
        }
        let file = self.file.clone();
        let written = payload.clone();
        match blocking(move || file.save(&written)).await {
            Ok(()) => {
                self.gathered.lock().saved(payload);
                self.saved.send_replace(Some(version));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot save the signatures of the published list; will retry with the next");
            }
        }
    }
}
