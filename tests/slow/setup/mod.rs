//! `cluster init`, invitations, restores, resets, `router run --token-file` and `dashboard`, with real processes.

mod authorities;
mod dashboard;
mod edits;
mod embedding;
mod first_start;
mod homes;
mod invitations;
mod long_paths;
mod moved_homes;
mod names;
mod one_host;
mod playbooks;
mod questions;
mod quiet_start;
mod resets;
mod restores;
mod routers;
mod second_cluster;
mod services;
mod sole_voter;
mod trust;

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use support::fleet::{Answer, steady_variables as steady};
use support::ports::free_port;
use support::process::{Process, binary, command};
use support::{SOON, eventually, expect};

/// An operator's directory, and hosts on loopback addresses that no other test has.
struct Site {
    folder: TempDir,
    network: [u8; 2],
}

impl Site {
    /// Runs `cluster init` for this many hosts. The file of host N is then `N`.
    async fn prepared(founders: u8) -> Self {
        Self::prepared_with(founders, "").await
    }

    async fn prepared_with(founders: u8, flags: &str) -> Self {
        support::turns::take();
        let (folder, network) = (TempDir::new().unwrap(), free_port().to_be_bytes());
        let site = Self { folder, network };
        let hosts: Vec<_> = (1..=founders).map(|n| site.host(n)).collect();
        let files = site
            .run(&format!("cluster init {}{flags}", hosts.join(" ")))
            .await
            .is(0, "the certificates end at 20")
            .out;
        for (n, file) in (1..).zip(files.lines()) {
            fs::rename(site.at(file), site.at(&format!("{n}"))).unwrap();
        }
        site
    }

    /// A cluster of one.
    async fn running() -> (Self, Process) {
        let site = Self::prepared(1).await;
        let founder = site.controller(1);
        site.has_voters(&[1]).await;
        (site, founder)
    }

    fn host(&self, n: u8) -> String {
        format!("{}:7601", Ipv4Addr::new(127, self.network[0], self.network[1], n))
    }

    fn at(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = command(binary().as_ref());
        command.args(line.split(' ')).current_dir(&self.folder);
        command
            .env("XDG_CONFIG_HOME", self.at("config"))
            .env("XDG_STATE_HOME", self.at("state"));
        command
    }

    async fn run(&self, line: &str) -> Answer {
        let mut command = tokio::process::Command::from(self.command(line));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let child = command.kill_on_drop(true).spawn().unwrap();
        let pid = Pid::from_raw(child.id().unwrap().cast_signed());
        let mut ending = std::pin::pin!(child.wait_with_output());
        if let Ok(ended) = tokio::time::timeout(2 * SOON, &mut ending).await {
            return ended.unwrap().into();
        }
        kill(pid, Signal::SIGKILL).unwrap();
        let printed = ending.await.unwrap().stderr;
        panic!("{line} does not end:\n{}", String::from_utf8_lossy(&printed));
    }

    fn controller(&self, n: u8) -> Process {
        let mut command = self.command(&format!("controller run --invitation {n} --home home-{n}"));
        Process::of(command.envs(steady()), &self.at(&format!("{n}.log")))
    }

    /// Waits until the log in this file has these words.
    async fn logs(&self, file: &str, words: &str) {
        eventually(words, SOON, || async {
            let log = fs::read_to_string(self.at(file)).unwrap_or_default();
            expect(log.contains(words), || log.clone())
        })
        .await;
    }

    /// Repeats a command until it prints these words.
    async fn shows(&self, line: &str, words: &str) -> Answer {
        eventually(words, SOON, || async {
            let answer = self.run(line).await;
            match answer.out.contains(words) {
                true => Ok(answer),
                false => Err(format!("{answer:?}")),
            }
        })
        .await
    }

    async fn has_voters(&self, ids: &[u64]) -> Value {
        eventually(&format!("the voters are {ids:?}"), SOON, || async {
            let answer = self.run("cluster status -o json").await;
            let status: Value = serde_json::from_str(&answer.out).unwrap_or_default();
            match answer.code == 0 && status["voter_sets"] == serde_json::json!([ids]) {
                true => Ok(status),
                false => Err(format!("{answer:?}")),
            }
        })
        .await
    }
}
