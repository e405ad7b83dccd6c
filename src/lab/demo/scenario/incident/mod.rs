//! The scenario `incident`: two routers get an empty controller list. One is ours, and the other lacks safety checks.
//! Both go through the same four steps in the same cluster. In names, "theirs" is that other router.
//!
//! Our controllers cannot send an empty list, so an imposter sends it. The imposter uses the port and the certificate
//! of a stopped controller, as if that controller had been upgraded to a defective version.
//!
//! `unguarded` is the other router, `conclusion` checks what both routers did, and `columns` prints that side by side.

mod columns;
mod conclusion;
mod unguarded;

use std::time::Instant;

use anyhow::Context as _;

use self::columns::{Columns, Entry, Side};
use self::conclusion::{Observations, Ours, Start, Theirs};
use self::unguarded::{Configuration, UnguardedRouter, UnguardedState};
use super::CONTROLLERS;
use crate::demo::imposter::{Claim, Imposter};
use crate::demo::layout;
use crate::demo::layout::{RouterChoice, Unit};
use crate::demo::running::RunningDemo;
use crate::demo::summary::wrap;
use crate::demo::tour::checks;
use crate::demo::view::{ClusterView, RouterSelf};
use crate::demo::wait::{STEP_DEADLINE, until};
use crate::demo::{credentials, observe};
use pilothouse_console::output::console::Console;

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
    conclusion::verdict(&seen?).context("the scenario had an unexpected result")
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

/// What both routers did with the empty list.
struct Reactions {
    theirs: UnguardedState,
    ours: RouterSelf,
    /// The reason with which our router has refused the list.
    nack: String,
}

impl Scenario<'_> {
    async fn steps(&mut self) -> anyhow::Result<Observations> {
        self.announce("1/4  both routers are connected to a cluster of three")?;
        let configuration = self.configuration()?;
        let their_router = UnguardedRouter::start(&configuration).map_err(anyhow::Error::msg)?;
        let baseline = self.wait_until_served(&their_router).await?;

        // This announces step 2/4 itself, because the heading names the controller that it chooses.
        let mut upgrade = self.start_imposter().await?;
        let upgraded = upgrade.claim.controller_id;
        let empty_index = upgrade.claim.flat_index();

        self.announce("3/4  the imposter sends both routers an empty list with a high version")?;
        let reactions = self.observe_empty_list(&baseline, &their_router, &mut upgrade).await?;

        self.announce("4/4  both routers are restarted")?;
        drop(their_router);
        let theirs_restarted = self.expect_theirs_to_refuse_start(&configuration)?;
        let ours_restarted = self.restart_ours(&reactions.ours, &upgrade).await?;
        let (after, ours_at_end) = self.repair_cluster(&baseline, upgrade).await?;
        let theirs_at_end = self.expect_theirs_to_refuse_start(&configuration)?;
        Ok(Observations {
            before: baseline.view,
            upgraded,
            empty_index,
            after,
            theirs: Theirs {
                served: baseline.theirs,
                offered: reactions.theirs,
                restarted: theirs_restarted,
                end: theirs_at_end,
            },
            ours: Ours {
                served: baseline.ours,
                nack: reactions.nack,
                offered: reactions.ours,
                restarted: ours_restarted,
                end: ours_at_end,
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

    /// Waits until both routers hold the list of the whole cluster.
    async fn wait_until_served(&mut self, their_router: &UnguardedRouter) -> anyhow::Result<Baseline> {
        let (baseline, their_line, our_line) = until(async || {
            let view = self.demo.cluster().await?;
            checks::formed(&view, usize::from(CONTROLLERS))?;
            let theirs = their_router.seen();
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let their_line = conclusion::they_are_served(&view, &theirs).context("the router of 1.3.1")?;
            let our_line = conclusion::we_are_served(&view, &ours).context("our router")?;
            Ok((Baseline { view, theirs, ours }, their_line, our_line))
        })
        .await?;
        self.record(Side::Left, &their_line);
        self.record(Side::Right, &our_line);
        self.print_entries(Some(their_router))?;
        Ok(baseline)
    }

    /// Stops a follower and starts an imposter in its place.
    async fn start_imposter(&mut self) -> anyhow::Result<FakeUpgrade> {
        let status = self.demo.admin().await?.status().await?;
        let follower = self
            .demo
            .layout
            .founders()
            .find(|number| u64::from(*number) != status.leader);
        let number = follower.context("there is no follower")?;
        let unit = Unit::Controller(number);
        self.announce(&format!(
            "2/4  an imposter takes the port and the certificate of {unit}"
        ))?;
        // The demo's own admin requests must go to the other controllers from now on.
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

    /// Waits until our router has refused the empty list, and the other router has adopted it.
    async fn observe_empty_list(
        &mut self,
        baseline: &Baseline,
        their_router: &UnguardedRouter,
        upgrade: &mut FakeUpgrade,
    ) -> anyhow::Result<Reactions> {
        let answer = tokio::time::timeout(STEP_DEADLINE, upgrade.imposter.answers.recv()).await;
        let nack = answer
            .context("our router did not respond to the empty list")?
            .context("the imposter ended")?;
        // Every router of the demo gets the empty list, so the NACK may be another router's. Wait until our router has
        // counted its own refusal.
        let (ours, line) = until(async || {
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let line = conclusion::kept_its_list(&baseline.ours, &nack, &ours).context("our router")?;
            Ok((ours, line))
        })
        .await?;
        self.record(Side::Right, &line);
        let (theirs, line) = until(async || {
            let theirs = their_router.seen();
            let line = conclusion::is_stranded(&baseline.theirs, upgrade.claim.flat_index(), &theirs)
                .context("the router of 1.3.1")?;
            Ok((theirs, line))
        })
        .await?;
        self.record(Side::Left, &line);
        self.print_entries(Some(their_router))?;
        Ok(Reactions { theirs, ours, nack })
    }

    /// Tries to start the other router with the same configuration and its saved list. Fails unless the router refuses
    /// to start because that list is empty.
    fn expect_theirs_to_refuse_start(&mut self, configuration: &Configuration) -> anyhow::Result<Start> {
        let start = match UnguardedRouter::start(configuration) {
            Ok(_) => Start::Runs,
            Err(why) => Start::Refused(why),
        };
        self.record(
            Side::Left,
            &conclusion::refuses_to_start(&start).context("the router of 1.3.1")?,
        );
        Ok(start)
    }

    async fn restart_ours(&mut self, before: &RouterSelf, upgrade: &FakeUpgrade) -> anyhow::Result<RouterSelf> {
        self.demo.children.stop(Unit::Router(OURS)).await?;
        self.demo.start_router(OURS, &choice())?;
        let (restarted, line) = until(async || {
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let line = conclusion::restarted_with_its_list(before, upgrade.claim.controller_id, &ours)
                .context("our router")?;
            Ok((ours, line))
        })
        .await?;
        self.record(Side::Right, &line);
        self.print_entries(None)?;
        Ok(restarted)
    }

    /// Replaces the imposter by the original controller, and adds a fourth one, which causes a new list.
    async fn repair_cluster(
        &mut self,
        baseline: &Baseline,
        upgrade: FakeUpgrade,
    ) -> anyhow::Result<(ClusterView, RouterSelf)> {
        let FakeUpgrade {
            number,
            claim,
            imposter,
        } = upgrade;
        let joins = CONTROLLERS + 1;
        self.announce(&format!(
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
        let (view, ours, line) = until(async || {
            let view = self.demo.cluster().await?;
            conclusion::all_answer(&view)?;
            let ours = observe::router(&self.demo.layout, OURS).await?;
            let line = conclusion::adopted_new_list(&baseline.ours, &view, &ours).context("our router")?;
            Ok((view, ours, line))
        })
        .await?;
        self.record(Side::Right, &line);
        Ok((view, ours))
    }

    /// Prints the heading of a step.
    fn announce(&self, step: &str) -> anyhow::Result<()> {
        Ok(self.demo.print(&wrap(Console::detect().style(), "     ", step))?)
    }

    /// Keeps a line for the column of one router, until `print_entries` prints it.
    fn record(&mut self, side: Side, what: &str) {
        self.entries.push(Entry {
            at: self.demo.since_start(Instant::now()),
            side,
            what: what.to_owned(),
        });
    }

    /// Prints the recorded events, and the new log lines of the other router if `router` is given.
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
