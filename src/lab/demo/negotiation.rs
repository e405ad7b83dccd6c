//! Reads the list as an old and as a new router, and checks that each gets its own encoding.
//!
//! A router offers a range of protocol versions, and the controller picks the newest that both know. Protocol 1 encodes
//! the list as plain addresses (`FlatList`), and protocol 2 with ids and roles (`ControllerList`).

use anyhow::{Context as _, ensure};
use prost::Message as _;

use super::credentials;
use super::layout::Layout;
use super::prober::channel;
use super::wait::STEP_DEADLINE;
use pilothouse_proto::router::listed_controller::Role;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::{ControllerList, FlatList, WatchRequest};

const ROUTER: &str = "old-router";

/// Asks controller 1 for the list in both protocols, and describes the two decoded responses.
pub(super) async fn compare(layout: &Layout) -> anyhow::Result<String> {
    let flat = FlatList::decode(&*first_list(layout, 1).await?)?;
    let structured = ControllerList::decode(&*first_list(layout, 2).await?)?;
    let addresses = structured.controllers.iter().flat_map(|listed| &listed.endpoints);
    ensure!(
        !flat.addresses.is_empty() && addresses.eq(&flat.addresses),
        "the encodings differ: {flat:?}, {structured:?}"
    );
    let mut text = format!(
        "the old router offers protocol 1 and gets a flat list of {} addresses:",
        flat.addresses.len()
    );
    for address in &flat.addresses {
        text += &format!("\n  {address}");
    }
    text += "\na new router offers 1 to 2 and gets protocol 2, with ids and roles:";
    for listed in &structured.controllers {
        let role = if listed.role() == Role::Voter {
            "voter"
        } else {
            "learner"
        };
        let endpoints = listed.endpoints.join(", ");
        text += &format!("\n  {}  {}  {role}  {endpoints}", listed.id, listed.name);
    }
    Ok(text)
}

/// Offers the protocols from 1 to `newest`, and returns the encoded list. Fails unless the controller chooses `newest`.
async fn first_list(layout: &Layout, newest: u32) -> anyhow::Result<Vec<u8>> {
    let endpoint = layout.endpoint(layout.ports(1).router);
    let mut client = RouterControlClient::new(channel(endpoint, credentials::of_router(layout, ROUTER)?));
    let request = WatchRequest {
        router_id: ROUTER.to_owned(),
        protocol_min: 1,
        protocol_max: newest,
    };
    let watching = async { client.watch(request).await?.into_inner().message().await };
    let update = tokio::time::timeout(STEP_DEADLINE, watching).await;
    let update = update.context("no list arrived in time")??;
    let update = update.context("the controller sent no list")?;
    ensure!(
        update.protocol == newest,
        "an offer of 1 to {newest} got protocol {}",
        update.protocol
    );
    Ok(update.list.to_vec())
}
