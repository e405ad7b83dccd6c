//! Tasks that record what daemons send, hold and use, and that restart them as a service manager would.

use std::fs;

use pilothouse_ops::http::client;
use pilothouse_proto::router::WatchRequest;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_rpc::list_codec::digest;
use prost::Message;
use serde_json::Value;
use tokio::task::spawn_local;

use crate::clock::{pause, within};
use crate::daemon::Daemon;
use crate::host::files;
use crate::record::{Held, Resource};
use crate::world::{CALL_MS_MAX, HTTP, ROUTER, World};

/// Starts a new daemon with its observers.
pub(crate) fn launch(world: &'static World, daemon: &'static Daemon) {
    daemon.release();
    spawn_local(supervise(world, daemon));
    spawn_local(async move {
        while !daemon.abandoned.get() || daemon.process_id().is_some() {
            pause(400).await;
            // The liar uses the address of a controller that is down.
            match (daemon.kind, daemon.process_id()) {
                (_, None) => {}
                ("router", _) => follow_router(world, daemon).await,
                _ => _ = watch_lists(world, daemon).await,
            }
        }
    });
}

async fn supervise(world: &World, daemon: &Daemon) {
    loop {
        pause(1_000).await;

        daemon.start();
        let Some(id) = daemon.process_id() else { continue };
        let count = |what| fs::read_dir(format!("/proc/{id}/{what}")).map_or(0, |entries| entries.count() as u64);
        let bytes = files(&daemon.data())
            .iter()
            .flat_map(fs::metadata)
            .map(|file| file.len())
            .sum();
        let used = [
            (Resource::Threads, count("task")),
            (Resource::Descriptors, count("fd")),
            (Resource::DiskBytes, bytes),
        ];
        for (resource, used) in used {
            let key = (daemon.name.clone(), resource);
            world
                .record()
                .peaks
                .entry(key)
                .and_modify(|peak| *peak = used.max(*peak))
                .or_insert(used);
        }
    }
}

/// Follows a controller as an old router and as a new one, until it ends the streams.
async fn watch_lists(world: &World, controller: &Daemon) -> Option<()> {
    let client = RouterControlClient::new(world.connect("router/watcher", controller, ROUTER).await?);
    let watch = async |protocol| {
        let request = WatchRequest {
            protocol_min: protocol,
            protocol_max: protocol,
            ..WatchRequest::default()
        };
        let mut updates = within(CALL_MS_MAX, client.clone().watch(request)).await?.into_inner();
        while let Some(update) = updates.message().await.ok()? {
            let (mut record, bytes) = (world.record(), &update.list[..]);
            record.count("checked: lists from controllers", 1);
            match protocol {
                1 => record.flat_lists.push(Message::decode(bytes).unwrap()),
                _ => {
                    _ = record
                        .lists
                        .insert(digest(bytes).to_string(), Message::decode(bytes).unwrap())
                }
            }
        }
        None::<()>
    };
    tokio::select! {
        ended = watch(1) => ended,
        ended = watch(2) => ended,
    }
}

/// Asks a router for its status whenever it restarts or its data plane gets another list.
async fn follow_router(world: &World, router: &Daemon) {
    let look = || (router.process_id(), fs::read(format!("{}.json", router.name)).ok());
    loop {
        let before = look();
        let Some(_) = router_status(world, router).await else {
            return;
        };
        while look() == before {
            pause(20).await;
        }
    }
}

pub(crate) async fn router_status(world: &World, router: &Daemon) -> Option<Value> {
    let process = router.process_id();
    let stream = within(CALL_MS_MAX, pilothouse_net::connect_to(router.host.get().port(HTTP))).await?;
    let observed = || world.record().held.get(&router.name).map(Vec::len);
    let before = observed();
    let (_, body) = within(CALL_MS_MAX, client::get(stream, "localhost", "/api/v1/status")).await?;
    // An answer that another one or a restart overtook would look like a step back.
    if (process, before) != (router.process_id(), observed()) {
        return None;
    }
    let status: Value = serde_json::from_str(&body).unwrap();
    let held = status["held"].as_object().map(|held| Held {
        rank: serde_json::from_value(held["rank"].clone()).unwrap(),
        version: (
            held["version"]["epoch"].as_u64().unwrap() as u32,
            held["version"]["index"].as_u64().unwrap(),
        ),
        digest: held["digest"].as_str().unwrap().to_owned(),
        controllers: held["controllers"].as_array().unwrap().len(),
        saved: status["saved"] == true,
    });
    let mut record = world.record();
    record.held.entry(router.name.clone()).or_default().push(held);
    let reasons = status["offers"]["refused"].as_object().unwrap().keys();
    record
        .counted_refusals
        .extend(reasons.map(|reason| (router.name.clone(), reason.clone())));
    Some(status)
}
