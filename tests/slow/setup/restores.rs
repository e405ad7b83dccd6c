//! What `cluster restore` and its invitation refuse. `tests/python/recovery` follows the manual, with routers.

use std::fs;

use super::Site;
use super::questions::declining;
use support::fleet::steady_variables;
use support::process::Process;

const STILL_RUNS: &str = "the snapshot's cluster still runs";
const ALREADY_USED: &str = "has already restored its snapshot";

impl Site {
    /// A cluster of one that has saved the file `backup`.
    async fn with_backup() -> (Self, Process) {
        let (site, founder) = Self::running().await;
        site.run("snapshot save backup").await.is(0, "");
        (site, founder)
    }

    /// Writes the invitation for a restore on host N into the file `restore-N`, and returns its id.
    async fn prepare_restore(&self, n: u8, flags: &str) -> u64 {
        let line = format!("cluster restore backup {} --out restore-{n}{flags}", self.host(n));
        let answer = self.run(&line).await.is(0, "the last change in the snapshot is from");
        let (_, rest) = answer.err.split_once("invitation for controller ").unwrap();
        rest.split_once(' ').unwrap().0.parse().unwrap()
    }

    fn restorer(&self, n: u8, flags: &str) -> Process {
        let line = format!("controller run --invitation restore-{n} --snapshot backup --home home-{n}{flags}");
        Process::of(
            self.command(&line).envs(steady_variables()),
            &self.at(&format!("{n}.log")),
        )
    }

    fn text_of(&self, file: &str) -> String {
        fs::read_to_string(self.at(file)).unwrap()
    }
}

#[tokio::test]
async fn both_commands_refuse_while_the_cluster_answers_in_any_epoch() {
    let (site, mut founder) = Site::with_backup().await;
    let settings = site.text_of("config/pilothouse/client.toml");
    let line = format!("cluster restore backup {} --out restore-9", site.host(9));
    site.run(&line).await.is(1, STILL_RUNS).is(1, "controller recover");
    assert!(!site.at("restore-9").exists());
    assert_eq!(site.text_of("config/pilothouse/client.toml"), settings);

    founder.kill().await;
    site.run("controller recover --yes --home home-1").await.is(0, "");
    let _recovered = site.controller(1);
    site.has_voters(&[1]).await;
    site.run(&line).await.is(1, STILL_RUNS);
    let id = site.prepare_restore(9, " --despite-answers").await;
    site.refuses("restore-9", " --snapshot backup", "controller recover")
        .await;
    let _restored = site.restorer(9, " --despite-answers");
    site.has_voters(&[id]).await;
}

#[tokio::test]
async fn finds_members_that_are_not_in_the_snapshot() {
    let (site, mut founder) = Site::with_backup().await;
    let _second = site.grow().await;
    founder.kill().await;
    site.prepare_restore(9, " --despite-answers").await;
    site.refuses("restore-9", " --snapshot backup", "controller 2 answers")
        .await;
    // The settings now lead to host 9, but their former file still counts.
    site.run(&format!("cluster restore backup {}", site.host(8)))
        .await
        .is(1, "controller 2 answers");

    // With only a backup of the CA, the operator knows no later member. That member still dials the founder's address.
    fs::rename(site.at("config/pilothouse"), site.at("laptop")).unwrap();
    fs::create_dir(site.at("config/pilothouse")).unwrap();
    fs::rename(site.at("laptop/ca"), site.at("config/pilothouse/ca")).unwrap();
    let id = site.prepare_restore(1, "").await;
    site.refuses("restore-1", " --snapshot backup", "controller 2 dials this host")
        .await;
    site.run("controller reset --yes --home home-1").await.is(0, "");
    let _restored = site.restorer(1, " --despite-answers");
    site.has_voters(&[id]).await;
}

#[tokio::test]
async fn foreign_cluster_only_causes_a_warning() {
    let (site, mut founder) = Site::with_backup().await;
    let cluster = site.has_voters(&[1]).await["cluster_id"].clone();
    founder.kill().await;
    site.wipe("home-1");
    let _foreign = site.controller(1);
    site.logs("1.log", "founded a cluster").await;
    fs::write(site.at("config/pilothouse/cluster-id"), "").unwrap();
    assert_ne!(site.has_voters(&[1]).await["cluster_id"], cluster);

    let line = format!("cluster restore backup {}", site.host(8));
    declining(&site, &line).await.is(1, "but the snapshot is of cluster");
    site.run(&line).await.is(2, "confirm with --yes");
    site.run(&format!("{line} --yes"))
        .await
        .is(0, "belongs to another cluster")
        .is(0, "cluster-id.before-restore-");
    let id = site.prepare_restore(9, "").await;
    let _restored = site.restorer(9, "");
    assert_eq!(site.has_voters(&[id]).await["cluster_id"], cluster);
    site.logs("9.log", "belongs to another cluster").await;
    assert_eq!(site.text_of("config/pilothouse/cluster-id").trim(), cluster);
}

#[tokio::test]
async fn invitation_restores_only_its_snapshot_and_only_once() {
    let (site, mut founder) = Site::with_backup().await;
    site.run("routers ban edge-1").await.is(0, "");
    site.run("snapshot save other").await.is(0, "");
    founder.kill().await;
    let id = site.prepare_restore(9, "").await;
    site.refuses("restore-9", " --snapshot other", "another snapshot").await;
    site.edit("restore-9", "expired", |file| file.expires_s -= 24 * 60 * 60);
    site.refuses("expired", " --snapshot backup", "it has expired").await;
    site.run("controller run --invitation restore-9 --home refused")
        .await
        .is(2, "--snapshot FILE");
    site.run("controller run --invitation 1 --snapshot backup --home refused")
        .await
        .is(2, "restores no snapshot");

    let mut restored = site.restorer(9, "");
    let epoch = site.has_voters(&[id]).await["epoch"].clone();
    site.run("cluster services set later 127.0.0.1:1").await.is(0, "");
    // A start that ends after the data leaves this behind. A later start has all files, but needs neither of its own.
    for missing in [
        ["home-9/controller.toml", "home-9/history.toml"],
        ["restore-9", "backup"],
    ] {
        restored.kill().await;
        for file in missing {
            fs::rename(site.at(file), site.at(file).with_added_extension("away")).unwrap();
        }
        restored = site.restorer(9, "");
        assert_eq!(site.has_voters(&[id]).await["epoch"], epoch);
        site.shows("cluster services show", "later").await;
    }

    restored.kill().await;
    site.run("controller reset --yes --home home-9").await.is(0, "");
    site.run("controller run --invitation restore-9.away --snapshot backup.away --home home-9")
        .await
        .is(1, ALREADY_USED);
    assert!(!site.at("home-9/data").exists());
}

#[tokio::test]
async fn calling_member_bars_the_invitation_in_a_wiped_home_for_good() {
    let (site, mut founder) = Site::with_backup().await;
    founder.kill().await;
    let id = site.prepare_restore(9, "").await;
    let mut restored = site.restorer(9, "");
    site.has_voters(&[id]).await;
    let mut second = site.grow().await;
    restored.kill().await;
    site.refuses(
        "restore-9",
        " --snapshot backup --despite-answers",
        "calls this host as a member",
    )
    .await;
    second.kill().await;
    site.refuses("restore-9", " --snapshot backup", ALREADY_USED).await;
}

#[tokio::test]
async fn restore_leaves_the_data_of_another_controller_and_other_files_alone() {
    let (site, mut founder) = Site::with_backup().await;
    founder.kill().await;
    site.run(&format!("cluster restore backup {} --out backup", site.host(1)))
        .await
        .is(1, "is no invitation for this host");
    site.run(&format!("cluster restore 1 {}", site.host(1)))
        .await
        .is(1, "snapshot");
    let first = site.prepare_restore(1, "").await;
    let former = site.text_of("restore-1");
    assert!(first.abs_diff(site.prepare_restore(1, "").await).is_multiple_of(100));
    let files = fs::read_dir(site.at("")).unwrap().flatten();
    assert_eq!(
        files
            .filter(|file| fs::read_to_string(file.path()).is_ok_and(|text| text == former))
            .count(),
        1
    );

    let start = "controller run --invitation restore-1 --snapshot backup --home home-1";
    let certificate = site.text_of("home-1/tls/certificate.pem");
    site.run(start).await.is(1, "controller reset");
    fs::remove_file(site.at("home-1/controller.toml")).unwrap();
    site.run(start).await.is(1, "has the data of controller 1");
    assert_eq!(site.text_of("home-1/tls/certificate.pem"), certificate);

    site.run("pki init --dir other-ca --trust-domain example.org")
        .await
        .is(0, "");
    let line = format!(
        "cluster restore backup {} --dir other-ca --config config/pilothouse/client.toml",
        site.host(1)
    );
    site.run(&line).await.is(1, "does not trust the CA");
}

#[tokio::test]
async fn asks_about_missing_checks_and_saves_the_supplied_ones() {
    let (site, mut founder) = Site::running().await;
    for service in ["checked 127.0.0.1:1 --check tcp", "plain 127.0.0.1:2"] {
        site.run(&format!("cluster services set {service}")).await.is(0, "");
    }
    site.run("snapshot save backup").await.is(0, "");
    founder.kill().await;
    let line = format!("cluster restore backup {} --out restore-9", site.host(9));
    let question = declining(&site, &line).await.is(1, "\n  plain: without a check");
    assert!(
        !question.err.contains("checked:") && !site.at("restore-9").exists(),
        "{question:?}"
    );
    site.run(&line).await.is(2, "--yes");

    let id = site.prepare_restore(9, " --yes").await;
    site.run("controller run --invitation restore-9 --snapshot backup --home home-9 --check plane=tcp")
        .await
        .is(2, "these services have no check: plain");
    let mut restored = site.restorer(
        9,
        " --check plain={url=http://{address}/up,interval_s=7} --service filed=127.0.0.1:3",
    );
    site.has_voters(&[id]).await;
    restored.kill().await;
    let _restored = site.restorer(9, "");
    site.shows("cluster services", "127.0.0.1:3").await;
    let saved = site.run("config show --config home-9/controller.toml").await;
    saved.is(0, "http://{address}/up");
}
