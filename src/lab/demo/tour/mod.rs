//! The tour: demonstrates the main features in [`steps`]. For each one, a pure function in [`checks`] decides from the
//! observed state whether it succeeded.
//!
//! A controller has a number in the demo, and an id in the cluster. The two are equal for the founders.
//!
//! Terms: founder in `guide/concepts.md`; number in `lab/demo/change.rs`.

pub(crate) mod checks;
mod steps;

use std::collections::BTreeMap;

use anyhow::Context as _;

use super::layout::{RouterChoice, Unit};
use super::observe;
use super::running::RunningDemo;
use super::summary;
use super::view::{ClusterView, Offers, RouterSelf};
use pilothouse_proto::admin::change_request::Change;
use steps::STEPS;

/// Smallest number of controllers: one is killed, and the others must still have a majority.
pub(crate) const CONTROLLERS_MIN: u16 = 3;
/// Number of controllers that replace the whole cluster while a router is stopped.
const REPLACEMENTS: u16 = 3;
/// Number of controllers that join during the tour: the fourth one, and the replacements.
pub(crate) const EXTRA_CONTROLLERS: u16 = 1 + REPLACEMENTS;

pub(crate) struct Tour<'a> {
    demo: &'a mut RunningDemo,
    /// Member ids by the number of the controller.
    members: BTreeMap<u16, u64>,
    /// The sum of the routers' counters of offered lists. A router's counters are added before the tour stops it, and
    /// in the last step.
    offers: Offers,
    /// Number of router processes that are included in `offers`.
    router_runs: usize,
}

/// Runs the steps until one fails. Returns the summary.
pub(crate) async fn play(demo: &mut RunningDemo) -> anyhow::Result<String> {
    let members = demo
        .layout
        .founders()
        .map(|number| (number, u64::from(number)))
        .collect();
    let tour = &mut Tour {
        demo,
        members,
        offers: Offers::default(),
        router_runs: 0,
    };
    for (number, (name, step)) in (1..).zip(STEPS) {
        tour.demo
            .println_after(&format!("{number:>2}/{} ", STEPS.len()), name)?;
        let saw = step(tour)
            .await
            .with_context(|| format!("step {number} failed: {name}"))?;
        tour.demo.println_after("      ", &saw)?;
        let ended: Vec<String> = tour
            .demo
            .exit_reports()
            .await
            .into_iter()
            .map(|(_, report)| report)
            .collect();
        anyhow::ensure!(
            ended.is_empty(),
            "these processes ended unexpectedly: {}",
            ended.join("\n")
        );
    }
    checks::offered(&tour.offers)?;
    let offers = summary::offers(&tour.offers, tour.router_runs);
    Ok(format!("all {} steps succeeded\n{offers}", STEPS.len()))
}

impl Tour<'_> {
    async fn cluster(&mut self) -> anyhow::Result<ClusterView> {
        self.demo.cluster().await
    }

    async fn router(&self, number: u16) -> anyhow::Result<RouterSelf> {
        observe::router(&self.demo.layout, number).await
    }

    /// The numbers of all routers.
    fn routers(&self) -> impl Iterator<Item = u16> + use<> {
        1..=self.demo.layout.routers
    }

    /// Checks that all members are voters and respond, and one of them leads.
    async fn formed(&mut self) -> anyhow::Result<String> {
        checks::formed(&self.cluster().await?, self.members.len())
    }

    /// Checks that all routers hold the committed list.
    async fn agreed(&mut self) -> anyhow::Result<String> {
        checks::agreed(&self.cluster().await?, &self.demo.routers().await?)
    }

    /// The number of the controller with this member id.
    fn number_of(&self, id: u64) -> anyhow::Result<u16> {
        let found = self.members.iter().find(|(_, member)| **member == id);
        found
            .map(|(number, _)| *number)
            .with_context(|| format!("controller {id} is not part of this tour"))
    }

    /// Adds the counters of a router, which are lost when it stops.
    async fn count_offers(&mut self, number: u16) -> anyhow::Result<()> {
        self.offers = self.offers.clone().plus(&self.router(number).await?.offers);
        self.router_runs += 1;
        Ok(())
    }

    /// Stops a router after reading its counters.
    async fn stop_router(&mut self, number: u16) -> anyhow::Result<()> {
        self.count_offers(number).await?;
        self.demo.stop(Unit::Router(number)).await
    }

    /// Router settings with all members as seeds.
    fn choice_of_members(&self, sessions: usize) -> RouterChoice {
        RouterChoice {
            seeds: self.members.keys().copied().collect(),
            sessions,
        }
    }

    /// Starts a new controller and adds it as a learner. Returns its id.
    async fn add(&mut self, number: u16) -> anyhow::Result<u64> {
        let id = self.demo.add(number).await?;
        self.members.insert(number, id);
        self.demo.write_client_config(self.members.keys().copied())?;
        Ok(id)
    }

    /// Promotes a learner to a voter.
    async fn give_vote(&mut self, id: u64) -> anyhow::Result<()> {
        self.demo.change(Change::Promote(id)).await.map(drop)
    }

    /// Removes a member through another controller, then stops its process.
    async fn take_out(&mut self, number: u16) -> anyhow::Result<u64> {
        let id = self
            .members
            .remove(&number)
            .with_context(|| format!("controller-{number} is not a member"))?;
        // The demo sends no further admin request to the leaving controller.
        self.demo.avoid(number);
        self.demo.change(Change::Remove(id)).await?;
        self.demo.write_client_config(self.members.keys().copied())?;
        self.demo.stop(Unit::Controller(number)).await?;
        Ok(id)
    }
}
