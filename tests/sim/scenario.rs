//! Plays one seed: forms the cluster, breaks it, repairs every fault, and then demands that everything works again.

use std::process::ExitCode;

use futures::future::join_all;
use pilothouse_proto::admin::UpgradeRequest;
use rand::prelude::*;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

use crate::clock::{pause, until, within};
use crate::daemon::Daemon;
use crate::invariants::{self, never_stranded, one_truth};
use crate::observers::{launch, router_status};
use crate::plan::{Episode, Fault, Operation, Plan, pick};
use crate::world::{CALL_MS_MAX, World};
use crate::{clients, faults, hardships, host, liar, operator};

/// Prints the counts as JSON, or the first violation.
pub(crate) fn play(plan: Plan) -> ExitCode {
    eprintln!(
        "seed {}: {:?} {:?} {:?}",
        plan.seed, plan.setup, plan.rounds, plan.episode
    );
    std::panic::set_hook(Box::new(|violation| {
        eprintln!("{violation}");
        println!("{}", violation.payload_as_str().unwrap_or_default());
        std::process::exit(1);
    }));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (rng, began) = (&mut StdRng::seed_from_u64(!plan.seed), Instant::now());
    let world = World::new(plan);
    LocalSet::new().block_on(&runtime, async {
        form(world, rng).await;
        let calling = spawn_local(clients::keep_calling(world));
        for (faults, operation) in &world.plan.rounds {
            round(world, faults, *operation, rng).await;
        }
        calling.abort();
        let _ended = world.clients.write().await;
        if let Some(chosen) = world.plan.episode {
            episode(world, chosen, rng).await;
        }
        if let Some(hardship) = world.plan.hardship {
            demand_lists(world).await;
            hardships::endure(world, hardship, rng).await;
        }
        demand_liveness(world).await;
    });
    invariants::check_at_end(&world.record());
    world.record().count("ms", began.elapsed().as_millis() as usize);
    println!("{}", serde_json::to_string(&world.record().counts).unwrap());
    ExitCode::SUCCESS
}

async fn form(world: &'static World, rng: &mut StdRng) {
    let Plan {
        setup,
        choices,
        episode,
        ..
    } = &world.plan;
    world.network.latency_ms.set(setup.latency_ms);
    world.network.start();
    world.nameserver.start().await;
    if setup.outsider {
        spawn_local(liar::be_outsider(world));
    }
    let mut daemons: Vec<_> = (0..setup.founders)
        .map(|_| world.new_controller(world.new_host(rng)))
        .collect();
    daemons.extend([1, 2].map(|number| world.new_router(number, rng)));
    for daemon in daemons {
        if world.plan.is_mixed() && (daemon.number == 2 || rng.random_bool(0.3)) {
            daemon.binary.set(choices.older.as_deref().unwrap());
        }
        launch(world, daemon);
    }
    spawn_local(async {
        loop {
            pause(500).await;
            invariants::check(&world.record());
        }
    });
    operator::healthy(world).await;
    if *episode == Some(Episode::ChangeVersion) {
        // Version 0.4 does not sync all files of a new directory.
        host::write_back();
    }
}

/// The cluster has a leader when a round begins, but need not have recovered from the previous one.
async fn round(world: &'static World, faults: &[Fault], operation: Option<Operation>, rng: &mut StdRng) {
    let status = until("a leader", async || world.status().await).await;
    let leader = world.member(&status, status.leader).unwrap_or(world.controllers()[0]);
    let faults = join_all(faults.iter().map(|fault| {
        world.record().count(format!("fault: {fault}"), 1);
        let mut rng = StdRng::from_rng(rng);
        async move { faults::inflict(world, *fault, leader, &mut rng).await }
    }));
    let mut rng = StdRng::from_rng(rng);
    let operating = async { Some(operator::attempt(world, operation?, &status, &mut rng).await) };
    if world.plan.setup.tls {
        spawn_local(async move {
            pause(rand::random_range(0..2_000)).await;
            clients::intrude(world, leader).await;
        });
    }
    if let (_, Some(Err(_))) = tokio::join!(faults, operating)
        && world.plan.episode.is_some()
    {
        // A change continues without its command.
        pause(2_000).await;
    }
}

async fn episode(world: &'static World, episode: Episode, rng: &mut StdRng) {
    eprintln!("EPISODE {episode}");
    world.record().count(format!("episode: {episode}"), 1);
    match episode {
        Episode::ChangeVersion => operator::upgrade(world, rng).await,
        Episode::Recover => operator::recover(world, rng).await,
        Episode::Restore => {
            operator::back_up(world).await;
            // Routers may know a newer list than the backup.
            let status = operator::healthy(world).await;
            let _ = operator::attempt(world, pick(rng, &[Operation::Add, Operation::Remove]), &status, rng).await;
            let status = operator::healthy(world).await;
            let leftover = world
                .member(&status, status.leader)
                .filter(|_| operator::voters(&status).len() > 1 && rng.random());
            operator::restore(world, leftover, rng).await;
        }
        Episode::Lies => {
            demand_lists(world).await;
            liar::take_over(world, false, rng).await;
        }
        Episode::ForgedEntries => {
            operator::grow(world, 3, rng).await;
            demand_lists(world).await;
            operator::back_up(world).await;
            world
                .controllers()
                .iter()
                .for_each(|controller| controller.excuses.set(1));
            liar::take_over(world, true, rng).await;
            operator::restore(world, None, rng).await;
        }
    }
}

async fn demand_liveness(world: &World) {
    eprintln!("ALL FAULTS HAVE ENDED");
    let status = operator::healthy(world).await;
    let leader = world.member(&status, status.leader).unwrap();
    until("a write", async || {
        clients::write(world, pick(&mut rand::rng(), &world.controllers())).await
    })
    .await;
    clients::read_all(world).await;
    let request = UpgradeRequest::default();
    let compare = async || within(CALL_MS_MAX, world.admin(leader).await?.upgrade(request)).await;
    let builds = until("hashes of the states", async || compare().await.ok_or(String::new()))
        .await
        .into_inner()
        .builds;
    world.record().count(
        "checked: equal states",
        builds.iter().filter(|build| build.state == "equal").count(),
    );
    world.record().diverged.extend(
        builds
            .into_iter()
            .filter(|build| build.state == "differs")
            .map(|build| build.name),
    );
    demand_lists(world).await;
}

async fn demand_lists(world: &World) {
    let follow = async || {
        let cluster = operator::healthy(world).await;
        one_truth::list_matches(&cluster, &world.record())?;
        for router in world.routers() {
            let status = router_status(world, router).await.ok_or("a router does not respond")?;
            never_stranded::has_session(&status, &cluster)?;
            let is_misled = status["held"]["digest"]
                .as_str()
                .is_some_and(|held| world.record().forged.contains(held));
            if is_misled && !world.plan.setup.tls {
                reset_trust(world, router, status["cluster"].as_str().unwrap()).await;
            }
            never_stranded::has_list(&status, &cluster, &world.record())?;
        }
        Ok(())
    };
    until("P5 never stranded", follow).await;
}

/// Without TLS no signature protects a list, so a router may need its operator after a lie.
async fn reset_trust(world: &World, router: &Daemon, cluster: &str) {
    router.hold();
    world.record().begin_new_history(&router.name);
    let line = format!(
        "router trust --config {}.toml --cluster {cluster} --reset-floor",
        router.name
    );
    world.command_on(router.host.get(), &line).await.unwrap();
    router.release();
}
