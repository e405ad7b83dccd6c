//! Clients that register, forget and read routers through any controller, and one that tries what it may not.

use std::cell::Cell;

use futures::future::join_all;
use pilothouse_proto::admin::admin_client::AdminClient;
use pilothouse_proto::admin::{ForgetRouterRequest, ListRoutersRequest, RouterStatus, StatusRequest};
use pilothouse_proto::peer::IdentifyRequest;
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::router::RegisterRequest;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_rpc::status::reason_of;
use tokio::task::spawn_local;
use tonic::transport::Channel;

use crate::clock::{pause, until, within};
use crate::daemon::Daemon;
use crate::network::NARROW_BYTES;
use crate::plan::pick;
use crate::record::{Call, Client, Reply, Step};
use crate::world::{ADMIN, CALL_MS_MAX, PEER, ROUTER, World};

/// Histories are short, because the time to check one grows exponentially with its length.
const CLIENTS_PER_ROUTER: usize = 3;
const CALLS_PER_CLIENT: usize = 3;

/// Begins the history of another router id at random times.
pub(crate) async fn keep_calling(world: &'static World) {
    loop {
        spawn_local(call_about_new_router(world));
        pause(rand::random_range(0..if world.plan.choices.real { 300 } else { 2_500 })).await;
    }
}

pub(crate) async fn call_about_new_router(world: &World) {
    let Ok(_running) = world.clients.try_read() else { return };
    let (router, sequence) = (&new_router(world), &Cell::new(0));
    let client = async |client| {
        let (controller, mut channel) = (pick(&mut rand::rng(), &world.controllers()), None);
        for _ in 0..CALLS_PER_CLIENT {
            match rand::random_range(if sequence.get() == 0 { 0..1 } else { 0..5 }) {
                0 | 1 => {
                    sequence.update(|sequence| sequence + 1);
                    let sequence = sequence.get();
                    if channel.is_none() {
                        channel = world.connect(&format!("router/{router}"), controller, ROUTER).await;
                    }
                    let call = register(world, channel.clone()?, router, sequence);
                    recorded(world, router, client, Call::Register(sequence), call).await?;
                }
                2 => {
                    recorded(
                        world,
                        router,
                        client,
                        Call::Forget,
                        forget(world.admin(controller).await?, router),
                    )
                    .await?
                }
                _ => _ = read(world, controller, router, client).await,
            }
            pause(pick(&mut rand::rng(), &[0, 0, 20, 400])).await;
        }
        Some(())
    };
    join_all((0..CLIENTS_PER_ROUTER).map(client)).await;
}

/// Causes writes, and returns the router of the next one that is acknowledged.
pub(crate) async fn next_write(world: &'static World) -> Option<String> {
    spawn_local(call_about_new_router(world));
    within(1_000, world.acknowledged.subscribe().changed()).await?;
    Some(world.acknowledged.borrow().clone())
}

/// Gets the first answer of a controller that starts, which is the most likely to be stale.
pub(crate) async fn read_at_once(world: &World, through: &Daemon, router: Option<String>) -> Option<()> {
    let (router, client) = (router?, rand::random_range(CLIENTS_PER_ROUTER + 1..=Client::MAX));
    for attempt in 0..25 {
        if read(world, through, &router, client).await.is_some() {
            break;
        }
        pause(attempt).await;
    }
    Some(())
}

async fn read(world: &World, through: &Daemon, router: &str, client: Client) -> Option<()> {
    let call = async { Some(found(&list(world, through, router).await?, router)) };
    recorded(world, router, client, Call::Read, call).await
}

/// Registers a new router through a controller.
pub(crate) async fn write(world: &World, through: &Daemon) -> Result<(), String> {
    let router = &new_router(world);
    let channel = world
        .connect(&format!("router/{router}"), through, ROUTER)
        .await
        .ok_or("no connection")?;
    let written = recorded(world, router, 0, Call::Register(1), register(world, channel, router, 1)).await;
    written.ok_or(format!("{} acknowledges no registration", through.name))
}

/// Ends every history with a read, which shows lost writes.
pub(crate) async fn read_all(world: &World) {
    let any = || pick(&mut rand::rng(), &world.controllers());
    let all = until("a read", async || {
        list(world, any(), "").await.ok_or("it failed".to_owned())
    })
    .await;
    for (router, history) in &mut world.record().histories {
        history.extend(
            [Step::Began(Call::Read), Step::Returned(found(&all, router))].map(|step| (CLIENTS_PER_ROUTER, step)),
        );
    }
}

/// Uses the certificate of one router for everything else.
pub(crate) async fn intrude(world: &World, at: &Daemon) {
    let connect = |port| world.connect("router/watcher", at, port);
    let (admin, peer, router) = tokio::join!(
        async {
            within(
                CALL_MS_MAX,
                AdminClient::new(connect(ADMIN).await?).status(StatusRequest {}),
            )
            .await
        },
        async {
            within(
                CALL_MS_MAX,
                RaftPeerClient::new(connect(PEER).await?).identify(IdentifyRequest {}),
            )
            .await
        },
        async { register(world, connect(ROUTER).await?, "another", 1).await },
    );
    let succeeded = [
        admin.map(|_| "Status"),
        peer.map(|_| "Identify"),
        router.map(|_| "Register"),
    ];
    world.record().count("attempts at forbidden calls", succeeded.len());
    world.record().intrusions.extend(succeeded.into_iter().flatten());
}

fn new_router(world: &World) -> String {
    let histories = &mut world.record().histories;
    let router = format!("edge-{}", histories.len());
    histories.insert(router.clone(), Vec::new());
    router
}

/// A write without a reply may take effect at any later time. A read without one is left out.
async fn recorded(
    world: &World,
    router: &str,
    client: Client,
    call: Call,
    reply: impl Future<Output = Option<Reply>>,
) -> Option<()> {
    let began = (client, Step::Began(call));
    eprintln!("{router}, client {client}: {call:?}");
    world.record().histories.get_mut(router)?.push(began);
    let reply = reply.await;
    eprintln!("{router}, client {client}: {call:?} returned {reply:?}");
    let mut record = world.record();
    match (call, reply) {
        (_, Some(_)) => record.count("checked: calls with a reply", 1),
        (Call::Read, None) => {}
        (_, None) => record.count("checked: writes without a reply", 1),
    }
    let history = record.histories.get_mut(router)?;
    if (call, reply) == (Call::Read, None) {
        history.remove(history.iter().rposition(|step| *step == began)?);
    }
    history.push((client, Step::Returned(reply?)));
    if reply == Some(Reply::Registered) {
        world.acknowledged.send_replace(router.to_owned());
    }
    Some(())
}

/// Asks for a registration that does not fit into a narrow packet. No client reads it, and its outcome does not matter.
pub(crate) async fn write_large(world: &World, through: &Daemon) {
    let router = format!("large-{}", rand::random::<u32>());
    let Some(channel) = world.connect(&format!("router/{router}"), through, ROUTER).await else {
        return;
    };
    let request = RegisterRequest {
        router_id: router,
        software_version: "1".to_owned(),
        boot_id: vec![1; 16],
        sequence: 1,
        labels: [("padding".to_owned(), "x".repeat(2 * NARROW_BYTES))].into(),
        ..RegisterRequest::default()
    };
    within(CALL_MS_MAX, RouterControlClient::new(channel).register(request)).await;
}

async fn register(world: &World, channel: Channel, router: &str, sequence: u64) -> Option<Reply> {
    let request = RegisterRequest {
        router_id: router.to_owned(),
        // Reads do not return the sequence number itself.
        software_version: sequence.to_string(),
        boot_id: vec![1; 16],
        sequence,
        ..RegisterRequest::default()
    };
    let call = async {
        match RouterControlClient::new(channel).register(request).await {
            Err(status) if reason_of(&status).is_some_and(|reason| reason.contains("stale")) => Ok(Reply::Stale),
            result => result.map(|_| Reply::Registered),
        }
    };
    within(world.registration_wait_ms.get(), call).await
}

async fn forget(mut admin: AdminClient<Channel>, router: &str) -> Option<Reply> {
    let response = within(
        CALL_MS_MAX,
        admin.forget_router(ForgetRouterRequest {
            id: router.to_owned(),
            ban: false,
        }),
    )
    .await?;
    Some(Reply::Forgotten {
        existed: response.get_ref().existed,
    })
}

/// Only answers that claim to be current count.
async fn list(world: &World, through: &Daemon, only: &str) -> Option<Vec<RouterStatus>> {
    let request = ListRoutersRequest {
        only: only.to_owned(),
        ..ListRoutersRequest::default()
    };
    let page = within(CALL_MS_MAX, world.admin(through).await?.list_routers(request))
        .await?
        .into_inner();
    // The routers of `write_large` come last, and no client reads them.
    let has_all = !page.more || page.routers.last().is_some_and(|last| last.id.starts_with("large-"));
    assert!(has_all, "all routers with a history fit on one page");
    let written_ms = page.routers.iter().map(|router| router.updated_ms).max().unwrap_or(0);
    let ahead_ms = written_ms.saturating_sub(pilothouse_ops::events::since_1970().as_millis() as u64);
    let mut record = world.record();
    record.time_ahead_ms = ahead_ms.max(record.time_ahead_ms);
    (page.view?.respondent == "leader").then_some(page.routers)
}

fn found(routers: &[RouterStatus], id: &str) -> Reply {
    let router = routers.iter().find(|router| router.id == id && router.registered);
    Reply::Found(router.map(|router| router.software_version.parse().unwrap()))
}
