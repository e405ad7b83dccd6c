//! A cluster of processes of two builds, under load and monitored. It changes in small steps, and each step checks that
//! no monitor has found a violation.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::StatusResponse;
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::Security;
use serde_json::Value;

use super::builds::{self, Build};
use super::held::{self, Held};
use super::lists::{Lists, Version};
use support::fleet::{Fleet, Unit, steady};
use support::frozen::router::{Manner, Router};
use support::probe::{Mark, Probe};
use support::{SOON, eventually, expect, http};

/// Number of founding controllers: one of them may be down.
pub(crate) const CONTROLLERS: usize = 3;
/// Routers of the tested builds.
const ROUTERS: [&str; 2] = ["edge-1", "edge-2"];
/// Longest gap in acknowledged writes during any step: the lease, an election, and some reserve for a loaded machine.
const GAP_MAX: Duration = Duration::from_secs(15);
/// A controller with a smaller lag has caught up: under load, the lag is rarely 0.
const LAG_MAX: u64 = 64;

/// A cluster of two builds.
pub(crate) struct Mixed {
    pub(crate) fleet: Fleet,
    pub(crate) older: Build,
    pub(crate) newer: Build,
    lists: Lists,
    held: Held,
    frozen: [Router; 2],
    load: Probe,
    mark: Mark,
    began: Instant,
}

impl Mixed {
    /// Starts three controllers and two routers of the older build, and two routers of protocol 1. `raft` has
    /// further keys of that table.
    pub(crate) async fn all_older(older: &Build, raft: &str) -> Self {
        let mut fleet = Fleet::found_by(&older.program, &(steady() + raft), CONTROLLERS).await;
        for id in ROUTERS {
            fleet.router(id);
        }
        fleet.routers_are_current().await;
        let admins: Vec<u16> = fleet.controllers.iter().map(|(ports, _)| ports.admin).collect();
        let mut lists = Lists::default();
        fleet
            .controllers
            .iter()
            .for_each(|(ports, _)| lists.follow(*ports, &admins));
        let seed = format!("http://127.0.0.1:{}", fleet.controllers[0].0.router);
        let frozen = [("old-1", Manner::Session), ("old-2", Manner::Watch)]
            .map(|(id, manner)| Router::start(id, seed.clone(), manner));
        let held = Held::watch(fleet.routers.iter().map(|(port, _)| *port));
        let load = Probe::start("load", &fleet.router_ports());
        let mark = load.mark().await;
        let (older, newer) = (older.clone(), builds::this());
        let mixed = Self {
            fleet,
            older,
            newer,
            lists,
            held,
            frozen,
            load,
            mark,
            began: Instant::now(),
        };
        mixed.all_hold_the_list().await;
        mixed
    }

    /// The index of the leader, and those of all other running controllers.
    pub(crate) async fn leader_and_others(&self) -> (usize, Vec<usize>) {
        let leader = eventually("there is a leader", SOON, || async {
            let leader = self.status().await?.leader;
            expect(leader != 0, || "no leader".to_owned()).map(|()| place_of(leader))
        })
        .await;
        let places = 0..self.fleet.controllers.len();
        (
            leader,
            places
                .filter(|place| *place != leader && self.fleet.controllers[*place].1.runs())
                .collect(),
        )
    }

    /// Stops a controller cleanly.
    pub(crate) async fn stop_controller(&mut self, place: usize) {
        stop(&mut self.fleet.controllers[place].1).await;
    }

    /// Kills a controller and waits until writes continue.
    pub(crate) async fn kill_controller(&mut self, place: usize) {
        self.fleet.controllers[place].1.kill().await;
        let acks = self.load.acks();
        self.load.more_acks_than(acks).await;
    }

    /// Starts a controller with this build and its existing data, and waits until it has caught up.
    pub(crate) async fn start_controller(&mut self, place: usize, build: &Build) {
        let (ports, unit) = &mut self.fleet.controllers[place];
        let http = ports.http;
        start(unit, build);
        let (id, version) = (place as u64 + 1, build.version.as_str());
        eventually(
            &format!("controller {id} of build {version} has caught up"),
            SOON,
            || async {
                let (ready, why) = http::get(http, "/readyz").await?;
                let members = self.status().await?.members;
                let member = members.into_iter().find(|member| member.id == id).unwrap_or_default();
                let right = member.state == "up" && member.software_version == version && member.lag_entries < LAG_MAX;
                expect(ready == 200 && right, || format!("{why} {member:?}"))
            },
        )
        .await;
    }

    /// Replaces the binary of a controller.
    pub(crate) async fn replace_controller(&mut self, place: usize, build: &Build) {
        self.stop_controller(place).await;
        self.start_controller(place, build).await;
        self.change_the_list().await;
    }

    /// Replaces the binary of every router, one after the other. The new one has to read the saved list of the old one.
    pub(crate) async fn replace_routers(&mut self, build: &Build) {
        for (_, unit) in &mut self.fleet.routers {
            stop(unit).await;
            let config = unit.config.to_str().unwrap();
            let files = ask(
                &build.program,
                &["router", "list", "--config", config, "-o", "json"],
                "",
            )
            .await;
            held::on_disk(&files.unwrap()).unwrap();
            start(unit, build);
        }
        self.change_the_list().await;
    }

    /// Makes a controller the leader.
    pub(crate) async fn transfer_to(&self, place: usize) {
        let id = (place + 1).to_string();
        self.done(&["cluster", "transfer", "--to", &id]).await;
    }

    /// Adds a controller of this build as a voter. Returns its index.
    pub(crate) async fn join(&mut self, build: &Build) -> usize {
        self.fleet.program.clone_from(&build.program);
        let peer = self.fleet.newcomer().await;
        let place = self.fleet.controllers.len() - 1;
        is(&mut self.fleet.controllers[place].1, build);
        self.done(&["cluster", "add", "--peer", &peer, "--wait"]).await;
        self.done(&["cluster", "promote", &(place + 1).to_string(), "--wait"])
            .await;
        let admins: Vec<u16> = self.fleet.controllers.iter().map(|(ports, _)| ports.admin).collect();
        self.lists.follow(self.fleet.controllers[place].0, &admins);
        self.all_hold_the_list().await;
        place
    }

    /// Removes a controller.
    pub(crate) async fn leave(&mut self, place: usize) {
        self.done(&["cluster", "remove", "--yes", &(place + 1).to_string()])
            .await;
        self.stop_controller(place).await;
        self.all_hold_the_list().await;
    }

    /// Checks that the upgrade cannot be finalized yet, for this reason. `place` is a controller of the newer build.
    pub(crate) async fn finalizing_is_refused(&self, place: usize, why: &str) {
        let refused = self.fleet.cli_at(place, &["cluster", "upgrade", "finalize"]).await;
        assert!(refused.code == 1 && refused.err.contains(why), "{why:?}: {refused:?}");
        assert!(self.status().await.unwrap().feature_level < self.newer.levels.1);
    }

    /// Raises the feature level to the highest one.
    pub(crate) async fn finalize(&self) {
        let done = self
            .fleet
            .cli(&["cluster", "upgrade", "finalize", "--wait", "--timeout", "60"])
            .await;
        assert_eq!(done.code, 0, "{done:?}");
        assert_eq!(self.status().await.unwrap().feature_level, self.newer.levels.1);
    }

    /// Checks that a stopped controller cannot start with this build, and logs the reason and a hint.
    pub(crate) async fn start_is_refused(&mut self, place: usize, build: &Build) {
        let unit = &mut self.fleet.controllers[place].1;
        start(unit, build);
        let status = unit.ended().await;
        assert_eq!(status.code(), Some(1), "{}", unit.log());
        let says = format!(
            "this build reads up to level {}: start the newer build again",
            build.levels.1
        );
        assert!(unit.log().contains(&says), "{says:?} is not in {}", unit.log());
    }

    /// Checks that a controller of this build cannot join, and that the error names its feature levels.
    pub(crate) async fn joining_is_refused(&mut self, build: &Build) {
        self.fleet.program.clone_from(&build.program);
        let peer = self.fleet.newcomer().await;
        let refused = self.fleet.cli_at(0, &["cluster", "add", "--peer", &peer]).await;
        let reads = format!("reads feature levels {} to {}", build.levels.0, build.levels.1);
        assert!(refused.code == 1 && refused.err.contains(&reads), "{refused:?}");
        let (_, mut newcomer) = self.fleet.controllers.pop().unwrap();
        newcomer.kill().await;
    }

    /// Number of snapshots that a controller has received, over all of its starts.
    pub(crate) fn snapshots_received(&self, place: usize) -> usize {
        self.fleet.controllers[place]
            .1
            .log()
            .matches("received a snapshot")
            .count()
    }

    /// File name of a controller's newest snapshot. Later snapshots have greater names.
    pub(crate) fn newest_snapshot(&self, place: usize) -> Option<String> {
        let folder = self.fleet.data(&format!("controller-{}", place + 1)).join("snapshots");
        let names = std::fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| !name.contains("partial")).max()
    }

    /// Waits until a controller has purged all log entries up to this index.
    pub(crate) async fn log_begins_after(&self, place: usize, index: u64) {
        let port = self.fleet.controllers[place].0.http;
        eventually(&format!("the log begins after {index}"), SOON, || async {
            let (_, text) = http::get(port, "/metrics").await?;
            let purged = text
                .lines()
                .find_map(|line| line.strip_prefix("pilothouse_raft_purged_index "));
            expect(
                purged.is_some_and(|purged| purged.parse::<u64>().is_ok_and(|at| at >= index)),
                || format!("{purged:?}"),
            )
        })
        .await;
    }

    /// Waits until `count` more entries are committed. Returns the index of the last one.
    pub(crate) async fn entries_later(&self, count: u64) -> u64 {
        let mut now = eventually("a status", SOON, || self.status()).await.committed_index;
        let last = now + count;
        // A busy machine gathers more registrations into each entry, so only a standstill is a fault.
        while now < last {
            let before = now;
            now = eventually("more entries", SOON, || async {
                let now = self.status().await?.committed_index;
                expect(now > before + 10, || format!("{now} after {before}")).map(|()| now)
            })
            .await;
        }
        now
    }

    /// Creates a new list by changing an address of the leader, and waits until all controllers and routers hold it.
    pub(crate) async fn change_the_list(&mut self) {
        let (leader, _) = self.leader_and_others().await;
        let members = self.status().await.unwrap().members;
        let is_named = members
            .iter()
            .any(|member| place_of(member.id) == leader && member.router[0].contains("localhost"));
        let host = if is_named { "127.0.0.1" } else { "localhost" };
        let address = format!("http://{host}:{}", self.fleet.controllers[leader].0.router);
        self.done(&[
            "cluster",
            "set-address",
            &(leader + 1).to_string(),
            "--router",
            &address,
        ])
        .await;
        self.all_hold_the_list().await;
    }

    /// Waits until all routers and running controllers hold the committed list. Panics if a monitor found a violation.
    pub(crate) async fn all_hold_the_list(&self) {
        eventually("all hold the committed list", SOON, || async {
            self.assert_no_violations();
            let status = self.status().await?;
            let version = (status.epoch, status.list_index);
            let running = self.fleet.controllers.iter().filter(|(_, unit)| unit.runs());
            self.lists.agree(running.map(|(ports, _)| ports.router), version)?;
            for (port, _) in &self.fleet.routers {
                let said = http::get_json(*port, "/api/v1/status").await?;
                let served = said["sessions"].as_array().is_some_and(|sessions| !sessions.is_empty());
                let holds = held::version(&said["held"]["version_text"]) == Some(version);
                expect(served && holds, || said.to_string())?;
            }
            self.frozen_hold(version)
        })
        .await;
    }

    fn frozen_hold(&self, (epoch, index): Version) -> Result<(), String> {
        let flat = (u64::from(epoch) << 32) + index;
        self.frozen.iter().map(Router::seen).try_for_each(|seen| {
            expect(seen.list.index == flat && seen.connected.is_some(), || {
                format!("{flat}: {seen:?}")
            })
        })
    }

    fn assert_no_violations(&self) {
        assert_eq!(
            self.lists.wrong(),
            Vec::<String>::new(),
            "no list may be empty, older, uncommitted or ambiguous"
        );
        assert_eq!(
            self.held.wrong(),
            Vec::<String>::new(),
            "every router has a usable list at any time"
        );
        for router in &self.frozen {
            assert_eq!(router.seen().wrong, [], "no list of protocol 1 is empty or older");
        }
        let gap = self.load.longest_gap(self.mark);
        assert!(gap < GAP_MAX, "no write was acknowledged for {gap:?}");
    }

    /// Final checks: all hold the same list, no acknowledged write is lost, and the command lines of both builds work.
    /// Prints a summary.
    pub(crate) async fn end(self, order: &str) {
        self.all_hold_the_list().await;
        let speaks = self.older.protocol_max.min(self.newer.protocol_max);
        for id in ROUTERS {
            let shown = self.asked_by(&self.older, &["routers", "show", id, "-o", "json"]).await;
            assert!(shown["protocol"].as_u64() >= Some(speaks.into()), "{shown}");
        }
        for build in [&self.older, &self.newer] {
            assert!(self.asked_by(build, &["cluster", "status", "-o", "json"]).await["leader"].is_u64());
        }
        self.states_agree().await;
        let (gap, took) = (self.load.longest_gap(self.mark), self.began.elapsed());
        let versions = self.lists.versions();
        let acked = self.load.stop();
        let listed = eventually("routers are listed", SOON, || async {
            let answer = self.fleet.cli(&["routers", "list", "-o", "json"]).await;
            if answer.code == 0 {
                Ok(answer.json())
            } else {
                Err(answer.err)
            }
        })
        .await;
        let routers = listed["routers"].as_array().unwrap().iter();
        let registered: BTreeSet<&str> = routers
            .filter(|router| router["registered"] == true)
            .filter_map(|router| router["id"].as_str())
            .collect();
        let missing: Vec<_> = acked.iter().filter(|id| !registered.contains(id.as_str())).collect();
        assert!(missing.is_empty(), "acknowledged but lost: {missing:?}");
        println!(
            "{order}: {} writes, longest gap {} ms, {versions} lists, {:.1} s",
            acked.len(),
            gap.as_millis(),
            took.as_secs_f64()
        );
    }

    /// The cluster status from the first running controller that responds.
    async fn status(&self) -> Result<StatusResponse, String> {
        let running = self.fleet.controllers.iter().filter(|(_, unit)| unit.runs());
        let endpoints: Vec<Endpoint> = running
            .map(|(ports, _)| format!("http://127.0.0.1:{}", ports.admin).parse().unwrap())
            .collect();
        let asked = AdminClient::connect(&endpoints, None, Security::default()).await;
        asked
            .map_err(|error| error.to_string())?
            .status()
            .await
            .map_err(|error| error.to_string())
    }

    /// Checks that no controller of the newer build reports a different state. If all run the newer build, it finalizes
    /// the upgrade, which compares the states of all members.
    async fn states_agree(&self) {
        let newer = |unit: &Unit| unit.runs() && unit.program == self.newer.program;
        if self
            .fleet
            .controllers
            .iter()
            .all(|(_, unit)| newer(unit) || !unit.runs())
        {
            self.finalize().await;
        }
        for (place, (_, unit)) in self.fleet.controllers.iter().enumerate() {
            if !unit.runs() || unit.program != self.newer.program {
                continue;
            }
            let report = self
                .fleet
                .cli_at(place, &["cluster", "upgrade", "status", "-o", "json"])
                .await
                .json();
            let controllers = report["controllers"].as_array().cloned().unwrap_or_default();
            assert!(
                controllers.iter().all(|controller| controller["state"] != "differs"),
                "{report}"
            );
        }
    }

    pub(crate) async fn done(&self, arguments: &[&str]) {
        self.fleet.cli(arguments).await.is(0, "");
    }

    /// The JSON output of this build's command line, with all running controllers as endpoints.
    async fn asked_by(&self, build: &Build, arguments: &[&str]) -> Value {
        let running = self.fleet.controllers.iter().filter(|(_, unit)| unit.runs());
        let endpoints: Vec<_> = running
            .map(|(ports, _)| format!("http://127.0.0.1:{}", ports.admin))
            .collect();
        let endpoints = endpoints.join(",");
        eventually(&format!("{arguments:?}"), SOON, || {
            ask(&build.program, arguments, &endpoints)
        })
        .await
    }
}

/// Index of a controller: ids are assigned in the order of their start.
fn place_of(id: u64) -> usize {
    usize::try_from(id).unwrap() - 1
}

/// Runs a build's command and parses its JSON output.
async fn ask(program: &Path, arguments: &[&str], endpoints: &str) -> Result<Value, String> {
    let mut command = tokio::process::Command::new(program);
    if !endpoints.is_empty() {
        command
            .env("PILOTHOUSE_ENDPOINT", endpoints)
            .env("PILOTHOUSE_INSECURE", "yes");
    }
    let done = command.args(arguments).stdin(Stdio::null()).output().await.unwrap();
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    serde_json::from_slice(&done.stdout).map_err(|error| format!("{arguments:?}: {error}: {said}"))
}

async fn stop(unit: &mut Unit) {
    unit.process().signal(Signal::SIGTERM);
    let status = unit.ended().await;
    assert!(status.success(), "{}: {status}", unit.config.display());
}

fn start(unit: &mut Unit, build: &Build) {
    unit.program.clone_from(&build.program);
    unit.run();
    is(unit, build);
}

/// Checks that the process runs the binary of this build.
fn is(unit: &mut Unit, build: &Build) {
    let runs = std::fs::read_link(format!("/proc/{}/exe", unit.id())).unwrap();
    assert_eq!(runs, build.program.canonicalize().unwrap());
}
