//! A rolling upgrade from an older binary to this one, under load and one process at a time.
//!
//! The order is: half of the routers, the followers, the leader, the other routers. The controller list changes while
//! both versions are members, and again at the end.

mod conclusion;
mod older;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context as _;

use self::conclusion::Observations;
use super::list_watcher::{ListWatcher, faults};
use super::{CONTROLLERS, settled};
use crate::demo::layout::{Layout, Unit};
use crate::demo::prober::Prober;
use crate::demo::running::RunningDemo;
use crate::demo::tour::checks;
use crate::demo::view::RouterSelf;
use crate::demo::wait::until;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::Readdress;
use pilothouse_proto::admin::change_request::Change;

/// The older binary, and the versions of both binaries.
#[derive(Debug, Clone)]
pub(crate) struct Binaries {
    older: PathBuf,
    /// The version of the older binary, then that of this binary.
    versions: [String; 2],
}

impl Binaries {
    /// Finds the older binary: the given one, or the one that was built in this checkout. `own` is this binary.
    ///
    /// # Errors
    /// If there is none, or if it is not a `pilothouse` binary.
    pub(crate) fn find(named: Option<&Path>, own: &Path) -> Result<Self, Failure> {
        let older = older::find(named, own)?;
        let versions = [older::version(&older)?, env!("CARGO_PKG_VERSION").to_owned()];
        Ok(Self { older, versions })
    }

    /// Makes all processes start with the older binary.
    pub(crate) fn begin(&self, demo: &mut RunningDemo) {
        for unit in demo.layout.units() {
            demo.children.will_run(unit, self.older.clone());
        }
    }
}

pub(crate) async fn play(demo: &mut RunningDemo, binaries: &Binaries) -> anyhow::Result<String> {
    let mut scenario = Scenario {
        demo,
        upgraded: BTreeSet::new(),
    };
    conclusion::verdict(&scenario.steps(binaries).await?).context("the upgrade disturbed the cluster")
}

struct Scenario<'a> {
    demo: &'a mut RunningDemo,
    upgraded: BTreeSet<Unit>,
}

impl Scenario<'_> {
    async fn steps(&mut self, binaries: &Binaries) -> anyhow::Result<Observations> {
        let [older, newer] = &binaries.versions;
        self.demo
            .println(&format!("all processes run {older} ({})", binaries.older.display()))?;
        let (before, _) = settled(self.demo, CONTROLLERS).await?;
        // Two measurements run in the background. `load` keeps writing to the cluster, and `watcher` records the lists
        // that the routers hold.
        let load = Prober::of(&self.demo.layout, self.demo.layout.founders())?;
        until(async || load.went_on_after(0)).await?;
        let watcher = ListWatcher::of(&self.demo.layout, load.began());
        let units: BTreeSet<Unit> = self.demo.layout.units().into_iter().collect();
        let mut changed = false;
        for unit in order(&self.demo.layout, before.leader) {
            self.upgrade(unit, newer, &load).await?;
            // Change the list once, right after the first controller was upgraded.
            if matches!(unit, Unit::Controller(_)) && !changed {
                self.readdress(before.leader).await?;
                changed = true;
            }
        }
        // A new learner causes another list, now that all processes run this binary.
        self.demo.add(CONTROLLERS + 1).await?;
        let acks = load.count();
        until(async || load.went_on_after(acks)).await?;
        let (after, routers) = until(async || {
            let view = self.demo.cluster().await?;
            let routers = self.demo.routers().await?;
            checks::agreed(&view, &routers).map(|_| (view, routers))
        })
        .await?;
        self.demo.println(&format!(
            "controller-{} with {newer} joins; {}",
            CONTROLLERS + 1,
            checks::agreed(&after, &routers)?
        ))?;
        let (acks_ms, ended_ms) = load.stop();
        Ok(Observations {
            before,
            versions: binaries.versions.clone(),
            units,
            upgraded: self.upgraded.clone(),
            acks_ms,
            ended_ms,
            without_list: faults(&watcher.histories()),
            after,
            routers,
        })
    }

    /// Restarts a process with this binary and the same data.
    async fn upgrade(&mut self, unit: Unit, newer: &str, load: &Prober) -> anyhow::Result<()> {
        let began = Instant::now();
        self.demo.stop(unit).await?;
        self.demo.children.will_run_the_usual(unit);
        self.demo.start_configured(unit)?;
        if let Unit::Controller(number) = unit {
            self.demo.answers(number).await?;
        }
        let (_, routers) = settled(self.demo, CONTROLLERS)
            .await
            .with_context(|| format!("after the upgrade of {unit}"))?;
        self.upgraded.insert(unit);
        let (acks_ms, now_ms) = load.so_far();
        let gap = conclusion::writes_went_on(&acks_ms, now_ms)?.as_millis();
        let lists: BTreeSet<&str> = routers.values().map(RouterSelf::version).collect();
        let lists: Vec<&str> = lists.into_iter().collect();
        Ok(self.demo.println(&format!(
            "{unit} now runs {newer}, after {:.1} s; all routers hold list {}; longest gap in writes so far {gap} ms",
            began.elapsed().as_secs_f64(),
            lists.join(", "),
        ))?)
    }

    /// Causes a new list while both versions are members, by changing the notation of the leader's address.
    async fn readdress(&mut self, leader: Option<u64>) -> anyhow::Result<()> {
        let number = u16::try_from(leader.context("there was no leader")?)?;
        let usual = self.demo.layout.endpoint(self.demo.layout.ports(number).router);
        let other: Endpoint = usual.to_string().replace("127.0.0.1", "localhost").parse()?;
        let router = vec![other.to_string()];
        self.demo
            .change(Change::Readdress(Readdress {
                id: u64::from(number),
                router,
                ..Readdress::default()
            }))
            .await?;
        let (view, routers) = settled(self.demo, CONTROLLERS).await?;
        Ok(self.demo.println(&format!(
            "the list changes with both versions as members; {}",
            checks::agreed(&view, &routers)?
        ))?)
    }
}

/// The order of the upgrades: half of the routers, the followers, the leader, the other routers.
fn order(layout: &Layout, leader: Option<u64>) -> Vec<Unit> {
    let early = layout.routers.div_ceil(2);
    let leads = |number: &u16| Some(u64::from(*number)) == leader;
    let followers = layout.founders().filter(|number| !leads(number));
    let controllers = followers.chain(layout.founders().filter(leads)).map(Unit::Controller);
    let routers = |range: std::ops::RangeInclusive<u16>| range.map(Unit::Router);
    routers(1..=early)
        .chain(controllers)
        .chain(routers(early + 1..=layout.routers))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrades_half_of_the_routers_first_and_the_leader_last() {
        let layout = |routers| Layout {
            folder: PathBuf::new(),
            base_port: 20_000,
            controllers: 3,
            places: 4,
            routers,
            secure: true,
        };
        let names = |routers, leader| {
            order(&layout(routers), leader)
                .iter()
                .map(Unit::to_string)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            names(2, Some(1)),
            ["router-1", "controller-2", "controller-3", "controller-1", "router-2"]
        );
        assert_eq!(
            names(1, Some(3)),
            ["router-1", "controller-1", "controller-2", "controller-3"]
        );
    }
}
