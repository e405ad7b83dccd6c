//! Reads the list as an old and as a new router, and checks that each gets its own encoding.

use anyhow::{Context as _, ensure};
use prost::Message as _;

use crate::lab::demo::credentials;
use crate::lab::demo::layout::Layout;
use crate::lab::demo::prober::channel;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::{ControllerList, FlatList, WatchRequest};

const ROUTER: &str = "old-router";

pub(super) async fn compare(layout: &Layout) -> anyhow::Result<String> {
    let flat = FlatList::decode(&*first_list(layout, 1).await?)?;
    let structured = ControllerList::decode(&*first_list(layout, 2).await?)?;
    let addresses = structured.controllers.iter().flat_map(|listed| &listed.endpoints);
    ensure!(
        !flat.addresses.is_empty() && addresses.eq(&flat.addresses),
        "the encodings differ: {flat:?}, {structured:?}"
    );
    Ok(format!(
        "it offers protocol 1 and gets a flat list of {} addresses; an offer of 1 to 2 gets protocol 2, with ids and roles",
        flat.addresses.len()
    ))
}

/// Offers the protocols from 1 to `newest`, and fails unless the controller chooses the newest.
async fn first_list(layout: &Layout, newest: u32) -> anyhow::Result<Vec<u8>> {
    let endpoint = layout.endpoint(layout.ports(1).router);
    let mut client = RouterControlClient::new(channel(endpoint, credentials::of_router(layout, ROUTER)?));
    let request = WatchRequest {
        router_id: ROUTER.to_owned(),
        protocol_min: 1,
        protocol_max: newest,
    };
    let mut updates = client.watch(request).await?.into_inner();
    let update = updates.message().await?.context("the controller sent no list")?;
    ensure!(
        update.protocol == newest,
        "an offer of 1 to {newest} got protocol {}",
        update.protocol
    );
    Ok(update.list.to_vec())
}
