//! What keeps a controller from founding a second cluster, and a new router from joining one.
//! `tests/python/recovery/test_undo_mistakes.py` tries the mistakes that lead there, and the hints.

use std::fs;

use nix::sys::signal::Signal;

use super::{SOON, Site, eventually, expect};
use pilothouse_raft::recovery::state_in;
use support::process::Process;

const RESTART: &str = "controller run --home home-1";

impl Site {
    /// Adds a learner to a cluster of one.
    pub(super) async fn grow(&self) -> Process {
        self.invite(2, "").await;
        let second = self.controller(2);
        self.logs("2.log", "caught up with the cluster").await;
        second
    }

    pub(super) async fn three_founders() -> (Self, [Process; 3]) {
        let site = Self::prepared(3).await;
        let founders = [1, 2, 3].map(|n| site.controller(n));
        for n in 1..=3 {
            site.logs(&format!("home-{n}/history.toml"), "\"founded\"").await;
        }
        site.has_voters(&[1, 2, 3]).await;
        (site, founders)
    }

    pub(super) fn wipe(&self, folder: &str) {
        fs::remove_dir_all(self.at(folder)).unwrap();
    }
}

#[tokio::test]
async fn home_of_a_grown_cluster_never_founds_again_but_can_be_recovered() {
    let (site, mut founder) = Site::running().await;
    let mut second = site.grow().await;
    site.logs("home-1/history.toml", "founded").await;
    founder.kill().await;
    second.kill().await;
    fs::rename(site.at("home-1/data"), site.at("unmounted")).unwrap();
    site.run(RESTART).await.is(1, "has been a member of a cluster");
    site.run("controller check --home home-1").await.is(1, "must not found");
    fs::write(site.at("home-1/history.toml"), "").unwrap();
    site.run(RESTART).await.is(1, "history.toml cannot be read");

    fs::rename(site.at("unmounted"), site.at("home-1/data")).unwrap();
    site.run("controller recover --yes --home home-1")
        .await
        .is(0, "continues alone");
    let _founder = site.controller(1);
    site.has_voters(&[1]).await;
    site.logs("home-1/history.toml", "founded").await;
}

#[tokio::test]
async fn older_data_starts_only_after_a_recovery() {
    let (site, mut founder) = Site::running().await;
    site.logs("home-1/history.toml", "number = 1 }").await;
    founder.kill().await;
    let mut copying = std::process::Command::new("cp");
    copying.arg("-a").arg(site.at("home-1/data")).arg(site.at("below"));
    assert!(copying.status().unwrap().success());
    let mut founder = site.controller(1);
    site.logs("home-1/history.toml", "number = 2 }").await;
    founder.kill().await;
    site.wipe("home-1/data");
    fs::rename(site.at("below"), site.at("home-1/data")).unwrap();
    site.run("controller check --home home-1").await.is(1, "older copy");
    site.run(RESTART).await.is(1, "older copy");
    site.run("controller recover --yes --home home-1")
        .await
        .is(0, "continues alone");
    let _founder = site.controller(1);
    site.has_voters(&[1]).await;
}

#[tokio::test]
async fn data_from_before_the_newest_backup_is_refused_and_recovered() {
    let (site, mut founder) = Site::running().await;
    founder.signal(Signal::SIGSTOP);
    let mut copying = std::process::Command::new("cp");
    copying.arg("-a").arg(site.at("home-1/data")).arg(site.at("nightly"));
    assert!(copying.status().unwrap().success());
    founder.signal(Signal::SIGCONT);
    site.run("routers ban thief").await.is(0, "");
    eventually("a backup with the ban", SOON, || async {
        let files = fs::read_dir(site.at("home-1/backups")).unwrap().flatten();
        let mut states = files.filter_map(|file| state_in(&file.path()).ok());
        expect(states.any(|(_, state)| !state.banned.is_empty()), String::new)
    })
    .await;
    founder.kill().await;
    site.run("controller check --home home-1").await.is(0, "");
    site.wipe("home-1/data");
    fs::rename(site.at("nightly"), site.at("home-1/data")).unwrap();
    site.run("controller check --home home-1").await.is(1, "older copy");
    site.run(RESTART).await.is(1, "controller recover");
    site.run("controller recover --yes --home home-1")
        .await
        .is(0, "home-1/backups/");
    let _founder = site.controller(1);
    site.has_voters(&[1]).await;
    site.shows("routers list --state banned", "thief").await;
}

#[tokio::test]
async fn record_does_not_block_a_restore_into_its_home() {
    let (site, mut founder) = Site::running().await;
    site.grow().await.kill().await;
    site.logs("home-1/history.toml", "founded").await;
    site.run("snapshot save backup").await.is(0, "");
    founder.kill().await;
    site.wipe("home-1/data");
    site.run(RESTART).await.is(1, "must not found");
    site.wipe("home-1/tls");
    site.run("pki issue controller 50 --out home-1/tls").await.is(0, "");
    let config = site.at("home-1/controller.toml");
    let edited = fs::read_to_string(&config).unwrap().replace(" = 1", " = 50");
    fs::write(config, edited).unwrap();
    site.run("controller restore --from backup --yes --home home-1")
        .await
        .is(0, "continues alone");
    let _restored = Process::of(&mut site.command(RESTART), &site.at("restored.log"));
    site.has_voters(&[50]).await;
}

#[tokio::test]
async fn unwritable_record_only_warns_and_a_calling_member_still_counts() {
    let (site, mut founder) = Site::running().await;
    site.logs("home-1/history.toml", "\"founded\"").await;
    fs::remove_file(site.at("home-1/history.toml")).unwrap();
    fs::create_dir(site.at("home-1/history.toml")).unwrap();
    founder.kill().await;
    let mut founder = site.controller(1);
    site.has_voters(&[1]).await;
    let _second = site.grow().await;
    site.logs("1.log", "could found a second cluster").await;
    site.has_voters(&[1]).await;
    founder.kill().await;
    site.wipe("home-1/history.toml");
    site.wipe("home-1/data");
    site.run(RESTART).await.is(1, "dials this host");
}

#[tokio::test]
async fn refusal_of_a_founders_invitation_outlasts_its_cluster() {
    let (site, [mut first, mut second, mut third]) = Site::three_founders().await;
    first.kill().await;
    second.kill().await;
    site.refuses("1", "", "controller 3 already belongs to cluster").await;
    third.kill().await;
    site.refuses("1", "", "another default home").await;

    // Silent founders block nothing, until one of them returns with its log.
    let mut early = Process::of(
        &mut site.command("controller run --invitation 1 --home early"),
        &site.at("early.log"),
    );
    site.logs("early.log", "waiting for controller 2").await;
    let _third = site.controller(3);
    assert_eq!(early.exited().await.code(), Some(1));
    site.run("controller run --home early")
        .await
        .is(1, "an earlier start has found");

    // The record does not bar the invitation of another cluster.
    let other = Site::prepared(1).await;
    fs::rename(site.at("refused"), other.at("home-1")).unwrap();
    let _founder = other.controller(1);
    other.has_voters(&[1]).await;
}

#[tokio::test]
async fn routers_join_only_the_cluster_that_accepted_their_token() {
    let (site, [mut first, _second, _third]) = Site::three_founders().await;
    let real = site.has_voters(&[1, 2, 3]).await["cluster_id"]
        .as_str()
        .unwrap()
        .to_owned();
    // On a busy machine, a command may lack the time to save this itself.
    fs::write(site.at("config/pilothouse/cluster-id"), &real).unwrap();
    site.run("token create --prefix edge- --uses 20 --out token")
        .await
        .is(0, "");
    first.kill().await;
    site.wipe("home-1/data");
    fs::remove_file(site.at("home-1/history.toml")).unwrap();
    let mut blank = site.controller(1);
    site.shows("check", "was started without its data").await;
    blank.kill().await;

    // A configuration that was written by hand has no record.
    let config = fs::read_to_string(site.at("home-1/controller.toml")).unwrap();
    let lines = config.lines().filter(|line| !line.starts_with("initial_members"));
    let name = site.host(1).replace(':', "-");
    let alone = format!(
        "initial_members = [{{ id = 1, name = '{name}', peer = 'https://{}' }}]\n",
        site.host(1)
    );
    fs::write(site.at("alone.toml"), alone + &Vec::from_iter(lines).join("\n")).unwrap();
    let _foreign = Process::of(
        &mut site.command("controller run --config alone.toml"),
        &site.at("alone.log"),
    );
    site.shows("check", "answers for another cluster").await;
    site.has_voters(&[1, 2, 3]).await;

    for number in 1..=8 {
        site.run(&format!(
            "router enroll --token-file token --id edge-{number} --home edge-{number}"
        ))
        .await
        .is(0, "with 3 controllers");
    }
    let seed = site.host(1).replace(":7601", ":7602");
    let line = format!("router run --token-file token --id edge-9 --home edge-9 --seed https://{seed}");
    let _misled = Process::of(&mut site.command(&line), &site.at("router.log"));
    site.shows("status --home edge-9", "belongs to another cluster")
        .await
        .is(0, &real);
    site.run("router enroll --token-file token --id edge-1 --home of-root")
        .await
        .is(1, "another default home");
}
