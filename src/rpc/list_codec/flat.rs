//! Protocol 1: the addresses of all controllers, and the list's version as a single number, the index. This encoding
//! never changes, because old routers read it.
//!
//! Terms: index in `domain/list/acceptance/unsigned.rs`.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use pilothouse_domain::controller_list::ControllerList;
use pilothouse_proto::elements;
use pilothouse_proto::router::FlatList;

pub(super) fn encode(list: &ControllerList) -> Bytes {
    let endpoints = list.controllers().iter().flat_map(|controller| &controller.endpoints);
    FlatList {
        addresses: endpoints.map(ToString::to_string).collect(),
        index: list.version().flat_index(),
    }
    .encode_to_vec()
    .into()
}

/// Decodes the bytes. Only old routers use the index; newer ones ignore it, because the encoding contains no cluster
/// id.
pub(super) fn decode(bytes: &[u8]) -> Result<FlatList, String> {
    // This bounds what decoding the bytes may allocate.
    elements::check::<FlatList>(bytes).map_err(|error| error.to_string())?;
    FlatList::decode(bytes).map_err(|error| error.to_string())
}

/// Whether the bytes contain exactly the addresses and the index of the list. A wrong index would be harmful: old
/// routers ignore all lists with a lower index than the highest one that they ever received.
pub(super) fn says(bytes: &[u8], list: &ControllerList) -> bool {
    let meant = list
        .controllers()
        .iter()
        .flat_map(|controller| &controller.endpoints)
        .map(ToString::to_string);
    decode(bytes).is_ok_and(|flat| {
        let carried: BTreeSet<_> = flat.addresses.into_iter().collect();
        flat.index == list.version().flat_index() && carried == meant.collect()
    })
}
