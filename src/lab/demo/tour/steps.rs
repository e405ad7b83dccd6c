//! The steps of the tour in their order. Each performs an action, waits until a check of the result succeeds, and
//! describes the result.
//!
//! `until` repeats a check until it succeeds or a deadline passes. The controllers' own HTTP ports are the servers of
//! the demo's service, to which router 1 forwards requests.
//!
//! Terms: imposter in `lab/demo/scenario/incident/conclusion.rs`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::LocalBoxFuture;

use super::checks::{RefusalObservations, Restart};
use super::{REPLACEMENTS, Tour, checks};
use crate::demo::imposter::{Claim, Imposter};
use crate::demo::layout::{Entry, RouterChoice, Unit};
use crate::demo::prober::Prober;
use crate::demo::view::ClusterView;
use crate::demo::wait::{STEP_DEADLINE, until};
use crate::demo::{credentials, negotiation, observe};
use pilothouse_balancer_rules::checks::REPORT_LASTS_MS;

/// The file that holds the newest list.
const NEWEST_LIST: &str = "list.current";
/// Number of the router that gets damaged files and an empty list.
const VICTIM: u16 = 1;
/// More sessions than there are controllers, so that the router connects to all of them, including the imposter.
const SESSIONS: usize = 4;
/// How long the check results of a silent controller count, and a second for the others to decide without them.
const REPORT_EXPIRY: Duration = Duration::from_millis(REPORT_LASTS_MS + 1_000);

type Step = for<'a> fn(&'a mut Tour<'_>) -> LocalBoxFuture<'a, anyhow::Result<String>>;

pub(super) const STEPS: &[(&str, Step)] = &[
    ("a cluster forms", |tour| Box::pin(form(tour))),
    ("routers register and hold the list", |tour| Box::pin(register(tour))),
    ("an old router negotiates the protocol version", |tour| {
        Box::pin(until(async || negotiation::compare(&tour.demo.layout).await))
    }),
    (
        "a server accepts connections, but is not ready; requests avoid it",
        |tour| Box::pin(avoid_unready(tour)),
    ),
    (
        "the leader is killed; writes continue, and so do requests through a router",
        |tour| Box::pin(fail_over(tour)),
    ),
    ("another controller joins as a learner", |tour| Box::pin(join(tour))),
    ("it is promoted, and all routers get the new list", |tour| {
        Box::pin(promote(tour))
    }),
    ("a controller is removed", |tour| Box::pin(remove(tour))),
    ("a router restarts with an emptied list file", |tour| {
        Box::pin(empty_file(tour))
    }),
    ("a router restarts with a corrupt list file", |tour| {
        Box::pin(corrupt_file(tour))
    }),
    (
        "a router restarts after all controllers that it knew were replaced",
        |tour| Box::pin(replace_all(tour)),
    ),
    ("a router is offered an empty list", |tour| Box::pin(empty_list(tour))),
    ("all routers hold the committed list", |tour| Box::pin(agree(tour))),
];

/// Waits until all controllers are voters and one of them leads.
async fn form(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    until(async || tour.formed().await).await
}

/// Waits until router 1 forwards a request, and all routers are registered and have acknowledged the list.
async fn register(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    until(async || observe::through_router(&tour.demo.layout, &tour.demo.security).await).await?;
    until(async || tour.agreed().await).await
}

/// Pauses a follower, whose HTTP port is a server of the service, and checks that requests avoid it. Without a health
/// check, it would get its share of them.
async fn avoid_unready(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let leader = tour.cluster().await?.leader;
    let follower = tour.members.iter().find(|(_, id)| Some(**id) != leader);
    let number = *follower.context("there is no follower")?.0;
    let unit = Unit::Controller(number);
    let demo = &*tour.demo;
    let requests = 2 * tour.members.len();
    until(async || observe::verdict(&demo.layout, number, "passing").await).await?;
    demo.children.pause(unit, true)?;
    // The follower's last report may still fail its own server, which was not ready at first. With one other vote that
    // is a majority, but when the report expires, the tie passes again. Only a verdict without that report is final.
    tokio::time::sleep(REPORT_EXPIRY).await;
    until(async || observe::verdict(&demo.layout, number, "failing").await).await?;
    for _ in 0..requests {
        let through = observe::through_router(&demo.layout, &demo.security).await;
        through.context("a request through the router failed")?;
    }
    demo.children.pause(unit, false)?;
    until(async || observe::verdict(&demo.layout, number, "passing").await).await?;
    until(async || tour.formed().await).await?;
    until(async || tour.agreed().await).await?;
    Ok(format!(
        "{unit} was paused and failed its check; {requests} of {requests} requests reached the others"
    ))
}

/// Kills the leader during writes, waits for the next one, and restarts the killed controller.
async fn fail_over(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let killed = tour.cluster().await?.leader.context("there is no leader")?;
    let number = tour.number_of(killed)?;
    // The prober keeps registering routers in the background, and records when each of these writes is acknowledged.
    let prober = Prober::of(&tour.demo.layout, tour.members.keys().copied())?;
    until(async || prober.went_on_after(0)).await?;
    tour.demo.avoid(number);
    tour.demo.children.kill(Unit::Controller(number)).await?;
    let before = prober.count();
    // Send one request more than the service has servers, so that the forwarder tries the killed controller first for
    // one of them.
    for _ in 0..=tour.members.len() {
        let through = observe::through_router(&tour.demo.layout, &tour.demo.security).await;
        through.context("a request through the router failed")?;
    }
    let next = until(async || {
        let view = tour.cluster().await?;
        anyhow::ensure!(
            view.leader.is_some_and(|leader| leader != killed),
            "there is no other leader yet"
        );
        prober.went_on_after(before)?;
        Ok(view)
    });
    let view = next.await.context("after the leader was killed")?;
    let (acks_ms, ended_ms) = prober.stop();
    let saw = checks::failed_over(killed, &view, &acks_ms, ended_ms)?;
    tour.demo.start_controller(number, Entry::Founds)?;
    let again = until(async || tour.formed().await).await;
    again.context("after the restart of the killed controller")?;
    // Delete the routers that the prober has registered.
    let admin = tour.demo.admin().await?;
    for probe in (1..=tour.members.len()).flat_map(Prober::ids) {
        admin.forget(&probe.parse()?).await?;
    }
    Ok(saw)
}

/// Adds a new controller as a learner. It already serves routers.
async fn join(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let number = tour.demo.layout.controllers + 1;
    let id = tour.add(number).await?;
    until_change_has_spread(tour, |view| checks::member(view, id, false)).await
}

/// Promotes the learner to a voter.
async fn promote(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let number = tour.demo.layout.controllers + 1;
    let id = *tour.members.get(&number).context("no controller joined")?;
    tour.give_vote(id).await?;
    until_change_has_spread(tour, |view| checks::member(view, id, true)).await
}

/// Removes one of the first controllers that is not the leader.
async fn remove(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let leader = tour.cluster().await?.leader;
    let founders = tour.demo.layout.controllers;
    let leaving = tour
        .members
        .iter()
        .find(|(number, id)| **number <= founders && Some(**id) != leader);
    let leaving = *leaving.context("there is no follower to remove")?.0;
    let name = Unit::Controller(leaving).to_string();
    let id = tour.take_out(leaving).await?;
    let voters = tour.members.len();
    until_change_has_spread(tour, |view| checks::removed(view, &name, id, voters)).await
}

/// Waits until the change is visible and all routers have acknowledged the new list.
async fn until_change_has_spread(
    tour: &mut Tour<'_>,
    check: impl Fn(&ClusterView) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    until(async || {
        let view = tour.cluster().await?;
        let changed = check(&view)?;
        Ok(format!(
            "{changed}; {}",
            checks::agreed(&view, &tour.demo.routers().await?)?
        ))
    })
    .await
}

/// Restarts the router with an empty list file.
async fn empty_file(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    restart_after(tour, |_| Vec::new()).await
}

/// Restarts the router with a corrupt list file.
async fn corrupt_file(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    restart_after(tour, |mut content| {
        let middle = content.len() / 2;
        content[middle..].iter_mut().for_each(|byte| *byte = !*byte);
        content
    })
    .await
}

/// Stops the router `VICTIM`, applies `damage` to its newest list file, and starts it again. Waits until the router has
/// set that file aside and holds the committed list again.
async fn restart_after(tour: &mut Tour<'_>, damage: impl FnOnce(Vec<u8>) -> Vec<u8>) -> anyhow::Result<String> {
    let unit = Unit::Router(VICTIM);
    tour.stop_router(VICTIM).await?;
    let folder = tour.demo.layout.data_of(unit);
    let log = tour.demo.layout.log_of(unit);
    let before = set_aside(&folder)?;
    let log_began = std::fs::metadata(&log)
        .with_context(|| format!("read the size of {}", log.display()))?
        .len();
    let file = folder.join(NEWEST_LIST);
    let content = std::fs::read(&file).with_context(|| format!("read {}", file.display()))?;
    anyhow::ensure!(!content.is_empty(), "{} was empty already", file.display());
    let damaged = damage(content);
    std::fs::write(&file, &damaged).with_context(|| format!("write {}", file.display()))?;
    let choice = tour.choice_of_members(2);
    tour.demo.start_router(VICTIM, &choice)?;
    until(async || {
        let agreed = tour.agreed().await?;
        let restart = Restart {
            name: unit.to_string(),
            set_aside: set_aside(&folder)?
                .into_iter()
                .filter(|(file, _)| !before.contains_key(file))
                .collect(),
            damaged: damaged.clone(),
            log: since(&log, log_began)?,
        };
        Ok(format!("{}; {agreed}", checks::fell_back(&restart)?))
    })
    .await
}

/// Reads the files that a router has set aside, by renaming them, because they were unusable.
fn set_aside(folder: &Path) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let entries = std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut files = BTreeMap::new();
    for name in names.filter(|name| name.contains(".rejected-")) {
        let content = std::fs::read(folder.join(&name)).with_context(|| format!("read {name}"))?;
        files.insert(name, content);
    }
    Ok(files)
}

/// The part of a log after `offset`, or the whole log if it was rotated.
fn since(log: &Path, offset: u64) -> anyhow::Result<String> {
    let bytes = std::fs::read(log).with_context(|| format!("read {}", log.display()))?;
    let from = usize::try_from(offset).unwrap_or(0);
    Ok(String::from_utf8_lossy(bytes.get(from..).unwrap_or(&bytes)).into_owned())
}

/// Stops a router, replaces all controllers, and starts the router with one live seed.
async fn replace_all(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    // The router with the highest number misses the replacement.
    let away = tour.demo.layout.routers;
    let knew = tour.router(away).await?.held.context("it holds no list")?.controllers;
    tour.stop_router(away).await?;
    let old: Vec<u16> = tour.members.keys().copied().collect();
    // The step `join` has used the first number after the initial controllers.
    let first = tour.demo.layout.controllers + 2;
    for number in first..first + REPLACEMENTS {
        let id = tour.add(number).await?;
        tour.give_vote(id).await?;
    }
    for number in old {
        tour.take_out(number).await?;
    }
    tour.demo.start_router(
        away,
        &RouterChoice {
            seeds: vec![first],
            sessions: 2,
        },
    )?;
    until(async || {
        let view = tour.cluster().await?;
        checks::formed(&view, usize::from(REPLACEMENTS))?;
        let rescued = checks::rescued(&knew, &view, &tour.router(away).await?)?;
        checks::agreed(&view, &tour.demo.routers().await?)?;
        Ok(rescued)
    })
    .await
}

/// Kills a follower, starts an imposter on its port, and waits for the response of the router.
async fn empty_list(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    tour.stop_router(VICTIM).await?;
    let choice = tour.choice_of_members(SESSIONS);
    tour.demo.start_router(VICTIM, &choice)?;
    let before = until(async || {
        tour.agreed().await?;
        tour.router(VICTIM).await
    });
    let before = before
        .await
        .context("after the restart of the router with more sessions")?;
    let (number, claim) = replaced_follower(tour).await?;
    let unit = Unit::Controller(number);
    tour.demo.avoid(number);
    tour.demo.children.kill(unit).await?;
    // The imposter has a valid certificate, so routers must refuse the list because of its content.
    let security = credentials::as_controller(&tour.demo.layout, number)?;
    let mut imposter = Imposter::start(tour.demo.layout.ports(number).router, claim, security).await?;
    let answer = tokio::time::timeout(STEP_DEADLINE, imposter.answers.recv()).await;
    let nack = answer
        .context("no router responded to the empty list")?
        .context("the imposter ended")?;
    // The NACK may be another router's, so the victim may not have counted its own refusal yet.
    let saw = until(async || {
        checks::refused_empty(&RefusalObservations {
            before: before.clone(),
            after: tour.router(VICTIM).await?,
            nack: nack.clone(),
        })
    })
    .await;
    imposter.stop().await;
    let saw = saw?;
    let entry = if number <= tour.demo.layout.controllers {
        Entry::Founds
    } else {
        Entry::Joins
    };
    tour.demo.start_controller(number, entry)?;
    // This undoes `avoid`, so that the demo may send admin requests to the controller again.
    tour.demo.asked.insert(number);
    let whole = until(async || tour.formed().await).await;
    whole.context("after the imposter was stopped")?;
    Ok(saw)
}

/// Chooses a follower, and the claims of an imposter that knows the cluster.
async fn replaced_follower(tour: &mut Tour<'_>) -> anyhow::Result<(u16, Claim)> {
    let status = tour.demo.admin().await?.status().await?;
    let follower = tour.members.iter().find(|(_, id)| **id != status.leader);
    let (number, id) = follower.context("there is no follower")?;
    Ok((
        *number,
        Claim {
            controller_id: *id,
            cluster_id: status.cluster_id,
            epoch: status.epoch,
        },
    ))
}

/// Waits until all routers hold the committed list, then reads their counters.
async fn agree(tour: &mut Tour<'_>) -> anyhow::Result<String> {
    let saw = until(async || tour.agreed().await).await?;
    for number in tour.routers() {
        tour.count_offers(number).await?;
    }
    Ok(saw)
}
