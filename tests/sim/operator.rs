//! An operator with the real commands, who follows the guide.

use pilothouse_proto::admin::StatusResponse;
use rand::prelude::*;
use tokio::time::Instant;

use crate::clients;
use crate::clock::{pause, until};
use crate::daemon::Daemon;
use crate::host::Host;
use crate::network::between;
use crate::observers::launch;
use crate::plan::{Operation, pick};
use crate::world::{ADMIN, PEER, ROUTER, World};

pub(crate) fn voters(status: &StatusResponse) -> Vec<u64> {
    status
        .members
        .iter()
        .filter(|member| member.role == "voter")
        .map(|member| member.id)
        .collect()
}

/// Tries an operation once. Faults may let it fail at any step.
pub(crate) async fn attempt(
    world: &'static World,
    operation: Operation,
    status: &StatusResponse,
    rng: &mut StdRng,
) -> Result<(), String> {
    let id = pick(rng, &voters(status));
    pause(pick(rng, &[0, 0, 80, 600])).await;
    match operation {
        Operation::Transfer => world.command(&format!("cluster transfer --to {id}")).await,
        Operation::Demote => world.command(&format!("cluster demote {id} --yes")).await,
        Operation::Remove => {
            world
                .command(&format!("cluster remove {id} --yes --accept-risk strand-routers"))
                .await
        }
        Operation::Add => {
            let blank = start_blank(world, world.new_host(rng)).await;
            add(world, blank).await
        }
        Operation::Readdress if voters(status).len() < 3 => Err("the others have no majority".to_owned()),
        Operation::Readdress => {
            let (moved, host) = (world.member(status, id).unwrap(), world.new_host(rng));
            moved.hold();
            world.place(moved, host);
            moved.release();
            let [peer, router, admin] = [PEER, ROUTER, ADMIN].map(|port| world.url(host, port));
            let line = format!("cluster set-address {id} --peer {peer} --router {router} --admin {admin} --yes");
            let readdress = async || match world
                .status()
                .await?
                .members
                .iter()
                .any(|member| member.peer.contains(&peer))
            {
                true => Ok(()),
                false => world.command(&line).await,
            };
            until("the new address", readdress).await;
            Ok(())
        }
    }
}

async fn start_blank(world: &'static World, host: Host) -> &'static Daemon {
    let blank = world.new_controller(host);
    launch(world, blank);
    pause(300).await;
    blank
}

/// Takes the steps that a controller still needs to become a voter.
async fn add(world: &World, controller: &Daemon) -> Result<(), String> {
    let find = async || {
        Ok::<_, String>(
            world
                .status()
                .await?
                .members
                .into_iter()
                .find(|member| member.name == controller.name),
        )
    };
    if find().await?.is_none() {
        world
            .command(&format!(
                "cluster add --peer {} --wait --yes",
                world.url(controller.host.get(), PEER)
            ))
            .await?;
    }
    match find().await?.expect("an added controller is a member") {
        member if member.role == "voter" => Ok(()),
        member => {
            world
                .command(&format!("cluster promote {} --wait --yes", member.id))
                .await
        }
    }
}

/// Adds voters until there are enough.
pub(crate) async fn grow(world: &'static World, to: usize, rng: &mut StdRng) -> StatusResponse {
    loop {
        let status = healthy(world).await;
        if voters(&status).len() >= to {
            return status;
        }
        let blank = start_blank(world, world.new_host(rng)).await;
        until("a new voter", async || add(world, blank).await).await;
    }
}

/// Waits for a leader whose members have all caught up, and points the routers' seed at one of them.
pub(crate) async fn healthy(world: &World) -> StatusResponse {
    let check = async || {
        let status = world.status().await?;
        match status
            .members
            .iter()
            .find(|member| member.state != "up" || member.lag_entries > 0)
        {
            Some(member) => Err(format!(
                "{} is {} and lags by {}",
                member.name, member.state, member.lag_entries
            )),
            None if status.voter_sets.len() != 1 || status.list_index == 0 => Err("a change is unfinished".to_owned()),
            None => Ok(status),
        }
    };
    let status = until("a healthy cluster", check).await;
    world
        .nameserver
        .seed
        .set(world.member(&status, status.members[0].id).unwrap().host.get());
    status
}

/// All controllers but one are lost, and that one continues alone.
pub(crate) async fn recover(world: &'static World, rng: &mut StdRng) {
    let status = healthy(world).await;
    let survivor = world.member(&status, pick(rng, &voters(&status))).unwrap();
    survivor.hold();
    world
        .controllers()
        .into_iter()
        .filter(|other| other.number != survivor.number)
        .for_each(abandon);
    continue_alone(world, survivor, "recover").await;
    survivor.release();
    grow(world, 2, rng).await;
}

pub(crate) async fn back_up(world: &World) {
    until("a backup", async || world.command("snapshot save backup").await).await;
}

/// The cluster is lost, and a new controller starts from the backup. With `leftover`, one former member keeps running
/// where only routers reach it.
pub(crate) async fn restore(world: &'static World, leftover: Option<&Daemon>, rng: &mut StdRng) {
    world
        .controllers()
        .into_iter()
        .filter(|one| Some(one.number) != leftover.map(|left| left.number))
        .for_each(abandon);
    if let Some(leftover) = leftover {
        leftover.abandoned.set(true);
        world.network.cut(&between(
            &[leftover.host.get()],
            &(1..Host::OUTSIDER.0).map(Host).collect::<Vec<_>>(),
        ));
    }
    let restored = world.new_controller(world.new_host(rng));
    continue_alone(world, restored, "restore --from backup").await;
    launch(world, restored);
    grow(world, 2, rng).await;
}

fn abandon(controller: &Daemon) {
    controller.abandoned.set(true);
    controller.hold();
}

async fn continue_alone(world: &World, controller: &Daemon, verb: &str) {
    let line = format!("controller {verb} --yes --config {}.toml", controller.name);
    world.command_on(controller.host.get(), &line).await.unwrap();
}

/// Gives every daemon that still runs the older version this one, one at a time and during writes.
pub(crate) async fn upgrade(world: &'static World, rng: &mut StdRng) {
    let (status, binary) = (grow(world, 3, rng).await, &world.plan.choices.binary);
    let members: Vec<_> = status
        .members
        .iter()
        .filter_map(|member| world.member(&status, member.id))
        .collect();
    for daemon in [members.clone(), world.routers()]
        .concat()
        .into_iter()
        .filter(|daemon| daemon.binary.get() != binary)
    {
        daemon.binary.set(binary);
        let process = daemon.process_id();
        daemon.signal(nix::sys::signal::Signal::SIGTERM);
        let writes = async || {
            let began = Instant::now();
            until("a write", async || {
                clients::write(world, pick(&mut rand::rng(), &members)).await
            })
            .await;
            let mut record = world.record();
            record.upgrade_gap_ms = record.upgrade_gap_ms.max(began.elapsed().as_millis() as u64);
            if daemon.process_id() == process {
                Err(format!("{} still runs", daemon.name))
            } else {
                Ok(())
            }
        };
        until("a restart", writes).await;
        pause(1_500).await;
        healthy(world).await;
    }
    until("the new feature level", async || {
        world.command("cluster upgrade finalize --wait").await
    })
    .await;
}
