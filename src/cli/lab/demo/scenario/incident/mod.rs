//! The incident: our router and a router without safety checks go through the same four steps in the same cluster.
//!
//! ```text
//! unguarded ── the other router     verdict ── checks of the result (pure)     columns ── output format (pure)
//! ```
//!
//! Our controllers cannot send an empty list. Instead, an imposter sends it, which uses the port and certificate of a
//! stopped controller, as if that one had been upgraded to a defective version.

mod columns;
mod unguarded;
mod verdict;

use std::time::Instant;

use anyhow::Context as _;

use self::columns::{Columns, Entry, Side};
use self::unguarded::{Configuration, UnguardedRouter, UnguardedState};
use self::verdict::{Observations, Ours, Start, Theirs};
use super::CONTROLLERS;
use crate::lab::demo::imposter::{Claim, Imposter};
use crate::lab::demo::layout;
use crate::lab::demo::layout::{RouterChoice, Unit};
use crate::lab::demo::running::RunningDemo;
use crate::lab::demo::summary::wrap;
use crate::lab::demo::tour::checks;
use crate::lab::demo::view::{ClusterView, RouterSelf};
use crate::lab::demo::wait::{STEP_DEADLINE, until};
use crate::lab::demo::{credentials, observe};
use crate::shell::output::console::Console;

/// Number of our affected router.
const OURS: u16 = 1;
/// Name of the other router.
const THEIRS: &str = layout::names::UNGUARDED;

const INTRODUCTION: &str = "In 2025, an upgrade of OpenZiti to 1.3.1 sent its routers an empty list of controllers. \
    A Pilothouse controller cannot send such a list, so an imposter sends it here.";

/// Router settings with sessions to all controllers, so that each router also connects to the imposter.
pub(crate) fn choice() -> RouterChoice {
    RouterChoice {
        seeds: (1..=CONTROLLERS).collect(),
        sessions: usize::from(CONTROLLERS),
    }
}

pub(crate) async fn play(demo: &mut RunningDemo) -> anyhow::Result<String> {
    let style = Console::detect().style();
    let columns = Columns::within(style.columns);
    let heading = columns.heading(
        "ROUTER OF 1.3.1 (reconstructed)",
        &format!("OURS ({})", Unit::Router(OURS)),
    );
    demo.print(&format!("\n{}\n{heading}", wrap(style, "", INTRODUCTION)))?;
    let mut scenario = Scenario {
        demo,
        columns,
        lines_printed: 0,
        entries: Vec::new(),
    };
    let seen = scenario.steps().await;
    // Print the events before a failed step, too.
    scenario.print_entries(None)?;
    verdict::verdict(&seen?).context("the scenario had an unexpected result")
}

struct Scenario<'a> {
    demo: &'a mut RunningDemo,
    columns: Columns,
    /// Number of log lines of the other router that were printed.
    lines_printed: usize,
    /// Events of this step that are not printed yet.
    entries: Vec<Entry>,
}

/// The state of the cluster and both routers before the incident.
struct Baseline {
    view: ClusterView,
    theirs: UnguardedState,
    ours: RouterSelf,
}

/// The imposter that replaces an upgraded controller.
struct FakeUpgrade {
    number: u16,
    claim: Claim,
    imposter: Imposter,
}

impl Scenario<'_> {
    async fn steps(&mut self) -> anyhow::Result<Observations> {
        self.begin("1/4  both routers are connected to a cluster of three")?;
        let configuration = self.configuration()?;
        let router = UnguardedRouter::start(&configuration).map_err(anyhow::Error::msg)?;
        let served = self.served(&router).await?;
        let mut upgraded = self.upgrade().await?;
        self.begin("3/4  the imposter sends both routers an empty list with a high version")?;
        let (stranded, nack, kept) = self.empty_list(&served, &router, &mut upgraded).await?;
        self.begin("4/4  both routers are restarted")?;
        drop(router);
        let restarted = self.start_theirs(&configuration)?;
        let back = self.restart_ours(&kept, &upgraded).await?;
        let (after, moved_on) = self
            .put_right(&served, &upgraded.claim, upgraded.number, upgraded.imposter)
            .await?;
        let end = self.start_theirs(&configuration)?;
        Ok(Observations {
            before: served.view,
            upgraded: upgraded.claim.controller_id,
            empty_index: upgraded.claim.flat_index(),
            after,
            theirs: Theirs {
                served: served.theirs,
                offered: stranded,
                restarted,
                end,
            },
            ours: Ours {
                served: served.ours,
                nack,
                offered: kept,
                restarted: back,
                end: moved_on,
            },
        })
    }

    /// Configuration of the other router, with the same seeds as ours.
    fn configuration(&self) -> anyhow::Result<Configuration> {
        let layout = &self.demo.layout;
        let folder = layout.folder.join(THEIRS);
        std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let seed = |number| layout.endpoint(layout.ports(number).router).to_string();
        Ok(Configuration {
            id: THEIRS.to_owned(),
            seeds: layout.founders().map(seed).collect(),
            saved: folder.join("controllers"),
            security: credentials::of_router(layout, THEIRS)?,
        })
    }

    async fn served(&mut self, router: &UnguardedRouter) -> anyhow::Result<Baseline> {
        let (served, their, our) = until(async || {
            let view = self.demo.cluster().await?;
            checks::formed(&view, usize::from(CONTROLLERS))?;
            let (theirs, ours) = (router.seen(), observe::router(&self.demo.layout, OURS).await?);
            let their = verdict::they_are_served(&view, &theirs).context("the router of 1.3.1")?;
            let our = verdict::we_are_served(&view, &ours).context("our router")?;
            Ok((Baseline { view, theirs, ours }, their, our))
        })
        .await?;
        self.record(Side::Left, &their);
        self.record(Side::Right, &our);
        self.print_entries(Some(router))?;
        Ok(served)
    }

    /// Stops a follower and starts an imposter in its place.
    async fn upgrade(&mut self) -> anyhow::Result<FakeUpgrade> {
        let status = self.demo.admin().await?.status().await?;
        let follower = self
            .demo
            .layout
            .founders()
            .find(|number| u64::from(*number) != status.leader);
        let number = follower.context("there is no follower")?;
        let unit = Unit::Controller(number);
        self.begin(&format!(
            "2/4  an imposter takes the port and the certificate of {unit}"
        ))?;
        self.demo.avoid(number);
        self.demo.children.stop(unit).await?;
        // The imposter has a valid certificate, so routers must refuse the list because of its content.
        let security = credentials::as_controller(&self.demo.layout, number)?;
        let claim = Claim {
            controller_id: u64::from(number),
            cluster_id: status.cluster_id,
            epoch: status.epoch,
        };
        let imposter = Imposter::start(self.demo.layout.ports(number).router, claim.clone(), security).await?;
        Ok(FakeUpgrade {
            number,
            claim,
            imposter,
        })
    }

    async fn empty_list(
        &mut self,
        served: &Baseline,
        router: &UnguardedRouter,
        upgraded: &mut FakeUpgrade,
    ) -> anyhow::Result<(UnguardedState, String, RouterSelf)> {
        let answer = tokio::time::timeout(STEP_DEADLINE, upgraded.imposter.answers.recv()).await;
        let nack = answer
            .context("our router did not respond to the empty list")?
            .context("the imposter ended")?;
        // The router counts the refusal shortly after it has sent the NACK.
        let (offered, result) = until(async || {
            let now = observe::router(&self.demo.layout, OURS).await?;
            let result = verdict::kept(&served.ours, &nack, &now).context("our router")?;
            Ok((now, result))
        })
        .await?;
        self.record(Side::Right, &result);
        let (stranded, result) = until(async || {
            let seen = router.seen();
            let result = verdict::stranded(&served.theirs, upgraded.claim.flat_index(), &seen);
            result.map(|result| (seen, result)).context("the router of 1.3.1")
        })
        .await?;
        self.record(Side::Left, &result);
        self.print_entries(Some(router))?;
        Ok((stranded, nack, offered))
    }

    /// Restarts the other router with the same configuration and its saved list.
    fn start_theirs(&mut self, configuration: &Configuration) -> anyhow::Result<Start> {
        let start = match UnguardedRouter::start(configuration) {
            Ok(_) => Start::Runs,
            Err(why) => Start::Refused(why),
        };
        self.record(Side::Left, &verdict::refused(&start).context("the router of 1.3.1")?);
        Ok(start)
    }

    async fn restart_ours(&mut self, kept: &RouterSelf, upgraded: &FakeUpgrade) -> anyhow::Result<RouterSelf> {
        self.demo.children.stop(Unit::Router(OURS)).await?;
        self.demo.start_router(OURS, &choice())?;
        let (back, result) = until(async || {
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let result = verdict::back(kept, upgraded.claim.controller_id, &ours).context("our router")?;
            Ok((ours, result))
        })
        .await?;
        self.record(Side::Right, &result);
        self.print_entries(None)?;
        Ok(back)
    }

    /// Replaces the imposter by the original controller, and adds a fourth one, which causes a new list.
    async fn put_right(
        &mut self,
        served: &Baseline,
        claim: &Claim,
        number: u16,
        imposter: Imposter,
    ) -> anyhow::Result<(ClusterView, RouterSelf)> {
        let joins = CONTROLLERS + 1;
        self.begin(&format!(
            "     then the real {} returns, and {} joins",
            Unit::Controller(number),
            Unit::Controller(joins)
        ))?;
        imposter.stop().await;
        self.demo.start_controller(number, layout::Entry::Founds)?;
        let whole = async || checks::formed(&self.demo.cluster().await?, usize::from(CONTROLLERS));
        until(whole)
            .await
            .with_context(|| format!("repair controller {}", claim.controller_id))?;
        self.demo.add(joins).await?;
        let (view, ours, result) = until(async || {
            let view = self.demo.cluster().await?;
            verdict::all_answer(&view)?;
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let result = verdict::moved_on(&served.ours, &view, &ours).context("our router")?;
            Ok((view, ours, result))
        })
        .await?;
        self.record(Side::Right, &result);
        Ok((view, ours))
    }

    fn begin(&self, step: &str) -> anyhow::Result<()> {
        Ok(self.demo.print(&wrap(Console::detect().style(), "     ", step))?)
    }

    fn record(&mut self, side: Side, what: &str) {
        self.entries.push(Entry {
            at: self.demo.since_start(Instant::now()),
            side,
            what: what.to_owned(),
        });
    }

    /// Prints the events of this step, including new log lines of the other router.
    fn print_entries(&mut self, router: Option<&UnguardedRouter>) -> anyhow::Result<()> {
        let log = router.map(|router| router.seen().log).unwrap_or_default();
        for (at, what) in log.iter().skip(self.lines_printed) {
            self.entries.push(Entry {
                at: self.demo.since_start(*at),
                side: Side::Left,
                what: what.clone(),
            });
        }
        self.lines_printed = log.len();
        let entries = std::mem::take(&mut self.entries);
        Ok(self.demo.print(&self.columns.rows(entries))?)
    }
}
