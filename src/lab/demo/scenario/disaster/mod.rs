//! Two disasters. First, two of three controllers are lost with their data, and the third continues alone until new
//! ones join. Then all controllers are lost, and a new one restores a backup.
//!
//! The demo runs the same commands as an operator. Each new controller has a new id and certificate, but the addresses
//! of a lost one, as with fixed addresses or DNS names, so that routers find it with their saved lists.
//!
//! Each recovery starts a new epoch, so that the new lists count as newer than all earlier ones. Controllers are given
//! by their numbers in the demo, as in `controller-3`.
//!
//! Terms: epoch in `guide/concepts.md`.

mod conclusion;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use self::conclusion::Observations;
use super::list_watcher::{Histories, ListWatcher, faults};
use super::{CONTROLLERS, Routers, settled};
use crate::demo::children::Children;
use crate::demo::credentials;
use crate::demo::layout::{Entry, Unit};
use crate::demo::prober::Prober;
use crate::demo::running::RunningDemo;
use crate::demo::tour::checks;
use crate::demo::view::ClusterView;
use crate::demo::wait::until;
use pilothouse_console::config_layers::quoted;
use pilothouse_proto::admin::change_request::Change;

/// The controller that keeps its data when the others are lost.
const SURVIVOR: u16 = CONTROLLERS;
/// The controllers that join the survivor.
const SUCCESSORS: [u16; 2] = [4, 5];
/// The controller that restores the backup.
const RESTORED: u16 = 6;
/// The controller that joins it. Routers accept the new list once two controllers have signed it.
const SECOND_VOTER: u16 = 7;

pub(crate) async fn play(demo: &mut RunningDemo) -> anyhow::Result<String> {
    conclusion::verdict(&Scenario { demo }.steps().await?).context("routers did not survive the disasters")
}

struct Scenario<'a> {
    demo: &'a mut RunningDemo,
}

impl Scenario<'_> {
    async fn steps(&mut self) -> anyhow::Result<Observations> {
        self.demo
            .println("1/5  three controllers run, and all routers hold their list")?;
        let (_, routers) = self.until_settled(CONTROLLERS).await?;
        // Two measurements run in the background with the same clock. `load` keeps writing to the cluster, and
        // `watcher` records the lists that the routers hold. The new controllers reuse the ports to which `load`
        // writes.
        let load = Prober::of(&self.demo.layout, self.demo.layout.founders())?;
        let watcher = ListWatcher::of(&self.demo.layout, load.began());
        until(async || watcher.has_seen(&routers)).await?;

        self.demo
            .println("2/5  two controllers are lost with their data, and the third continues alone")?;
        let (_, majority_lost_ms) = load.so_far();
        self.lose((1..=CONTROLLERS).filter(|number| *number != SURVIVOR))
            .await?;
        self.without_leader(&watcher).await?;
        self.recover().await?;

        self.demo.println("3/5  two new controllers join")?;
        for number in SUCCESSORS {
            self.join(number).await?;
        }
        let (_, routers) = self.until_settled(CONTROLLERS).await?;
        until_recorded(&watcher, &load, &routers).await?;
        let backup = self.backup().await?;

        self.demo
            .println("4/5  all controllers are lost with their data, and a new one restores the backup")?;
        let (_, all_lost_ms) = load.so_far();
        self.lose([SURVIVOR].into_iter().chain(SUCCESSORS)).await?;
        self.report(&format!(
            "there is no controller; {}",
            still_held(&watcher.histories())?
        ))?;
        self.restore(&backup).await?;

        self.demo.println("5/5  another new controller joins")?;
        self.join(SECOND_VOTER).await?;
        let (after, routers) = self.until_settled(2).await?;
        until_recorded(&watcher, &load, &routers).await?;
        let histories = watcher.histories();
        let (acks_ms, ended_ms) = load.stop();
        Ok(Observations {
            lost_ms: [majority_lost_ms, all_lost_ms],
            histories,
            acks_ms,
            ended_ms,
            after,
            routers,
        })
    }

    /// Waits until the cluster has this number of voters and all routers hold its list.
    async fn until_settled(&mut self, voters: u16) -> anyhow::Result<(ClusterView, Routers)> {
        let (view, routers) = settled(self.demo, voters).await?;
        self.report(&checks::agreed(&view, &routers)?)?;
        Ok((view, routers))
    }

    /// Kills controllers and deletes their files.
    async fn lose(&mut self, numbers: impl IntoIterator<Item = u16>) -> anyhow::Result<()> {
        let numbers: Vec<u16> = numbers.into_iter().collect();
        for number in &numbers {
            self.demo.avoid(*number);
            self.demo.children.kill(Unit::Controller(*number)).await?;
        }
        for number in numbers {
            let folder = self.demo.layout.folder_of(Unit::Controller(number));
            std::fs::remove_dir_all(&folder).with_context(|| format!("delete {}", folder.display()))?;
        }
        Ok(())
    }

    /// Waits until the survivor reports that there is no leader.
    async fn without_leader(&mut self, watcher: &ListWatcher) -> anyhow::Result<()> {
        until(async || match self.demo.cluster().await?.leader {
            Some(leader) => anyhow::bail!("controller {leader} leads without a majority"),
            None => Ok(()),
        })
        .await?;
        self.report(&format!("there is no leader; {}", still_held(&watcher.histories())?))
    }

    /// Stops the survivor, and starts it again as the only voter of the cluster.
    async fn recover(&mut self) -> anyhow::Result<()> {
        self.demo.avoid(SURVIVOR);
        self.demo.stop(Unit::Controller(SURVIVOR)).await?;
        self.start_new_epoch(SURVIVOR, &["recover", "--yes"]).await
    }

    /// Starts a new controller from the backup, as the only voter of the cluster.
    async fn restore(&mut self, backup: &Path) -> anyhow::Result<()> {
        self.prepare(RESTORED)?;
        self.start_new_epoch(RESTORED, &["restore", "--yes", "--from", &backup.to_string_lossy()])
            .await
    }

    /// Runs a recovery command for a stopped controller, starts the controller, and waits until it leads.
    async fn start_new_epoch(&mut self, number: u16, command: &[&str]) -> anyhow::Result<()> {
        let unit = Unit::Controller(number);
        let said = self.demo.children.run_command(&self.demo.layout, unit, command).await?;
        self.report(&format!("pilothouse controller {}: {said}", command[0]))?;
        self.demo.start_configured(unit)?;
        // The demo may send its admin requests to this controller from now on.
        self.demo.asked.insert(number);
        let leads = async || checks::formed(&self.demo.cluster().await?, 1).map(drop);
        until(leads).await.with_context(|| format!("after the start of {unit}"))
    }

    /// Starts a new controller, adds it and promotes it to a voter.
    async fn join(&mut self, number: u16) -> anyhow::Result<()> {
        self.prepare(number)?;
        // This is its first start. Unlike `start_controller`, `start_configured` keeps the configuration from
        // `prepare`.
        self.demo.start_configured(Unit::Controller(number))?;
        let id = self.demo.admit(number).await?;
        self.demo.change(Change::Promote(id)).await.map(drop)
    }

    /// Creates the certificate and configuration of a new controller. The configuration turns automatic backups on.
    fn prepare(&self, number: u16) -> anyhow::Result<()> {
        let layout = &self.demo.layout;
        let unit = Unit::Controller(number);
        credentials::of_unit(layout, unit)?;
        let backups = layout.backups();
        std::fs::create_dir_all(&backups).with_context(|| format!("create {}", backups.display()))?;
        let config = layout.controller_config(number, Entry::Joins);
        let config = format!("{config}\n[backup]\ndir = {}\n", quoted(backups.to_string_lossy()));
        Children::configure(layout, unit, &config)
    }

    /// Waits for the first automatic backup.
    async fn backup(&self) -> anyhow::Result<PathBuf> {
        let folder = self.demo.layout.backups();
        let saved = until(async || saved_in(&folder)?.context("no controller saved a backup")).await?;
        let name = saved.file_name().unwrap_or_default().to_string_lossy().into_owned();
        self.report(&format!("a controller saved the backup {name}"))?;
        Ok(saved)
    }

    fn report(&self, what: &str) -> anyhow::Result<()> {
        Ok(self.demo.println(&format!("     {what}"))?)
    }
}

/// Waits until both measurements have recorded the recovered cluster. They poll, so they lag behind the scenario.
async fn until_recorded(watcher: &ListWatcher, load: &Prober, routers: &Routers) -> anyhow::Result<()> {
    let writes = load.count();
    until(async || watcher.has_seen(routers)).await?;
    until(async || load.went_on_after(writes)).await
}

/// The newest complete backup.
fn saved_in(folder: &Path) -> std::io::Result<Option<PathBuf>> {
    let files: Vec<PathBuf> = std::fs::read_dir(folder)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<_>>()?;
    Ok(files
        .into_iter()
        .filter(|file| file.extension().is_some_and(|kind| kind == "snapshot"))
        .max())
}

/// Checks that all routers still have a list, and describes it.
fn still_held(histories: &Histories) -> anyhow::Result<String> {
    let faults = faults(histories);
    anyhow::ensure!(faults.is_empty(), "{}", faults.join("; "));
    let held = histories
        .values()
        .filter_map(|history| history.lists.last()?.1.as_ref());
    let versions: BTreeSet<&str> = held.map(|held| held.version_text.as_str()).collect();
    Ok(format!(
        "all routers still hold list {}",
        versions.into_iter().collect::<Vec<_>>().join(" or ")
    ))
}
