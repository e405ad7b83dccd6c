//! What the operator's host decides, and that no command locks an operator out.

use std::fs;

use pilothouse_rpc::join_token::JoinToken;

use super::Site;
use support::{SOON, eventually, expect};

const HOME: &str = "config/pilothouse";

impl Site {
    async fn days_left(&self, file: &str) -> i64 {
        let shown = self.run(&format!("pki show {file} -o json")).await.json();
        shown["certificates"][0]["days_left"].as_i64().unwrap()
    }

    pub(super) fn copy(&self, from: &str, to: &str) {
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([self.at(from), self.at(to)])
            .status();
        assert!(copied.unwrap().success());
    }
}

#[tokio::test]
async fn certificates_last_as_long_as_the_authority_remembers() {
    let site = Site::prepared_with(1, " --days 30").await;
    let _founder = site.controller(1);
    site.has_voters(&[1]).await;
    let own = format!("{HOME}/tls/certificate.pem");
    let files = [own.as_str(), "home-1/tls/certificate.pem"];
    for (line, days) in [
        ("pki rotate", 29),
        ("pki rotate --days 3650 --dry-run", 29),
        ("pki rotate --days 3650", 3649),
        ("pki rotate --issuer controllers", 3649),
        ("pki rotate --issuer admins", 3649),
        ("pki renew --in config/pilothouse/tls", 3649),
    ] {
        site.run(line).await.is(0, "");
        for file in files {
            assert!(
                (days..=days + 1).contains(&site.days_left(file).await),
                "{line}: {file}"
            );
        }
    }
    site.run("pki rotate").await.is(0, "nothing is due");
}

#[tokio::test]
async fn a_planted_anchor_reaches_no_token_and_is_mended() {
    let (site, _founder) = Site::running().await;
    site.run("pki init --dir thief --trust-domain thief.example")
        .await
        .is(0, "");
    let read = |file| fs::read_to_string(site.at(file)).unwrap();
    let before = read("home-1/tls/ca-controllers.pem");
    fs::write(
        site.at("home-1/tls/ca-controllers.pem"),
        before + &read("thief/ca-controllers.pem"),
    )
    .unwrap();
    site.shows("check", "a CA of controllers that you do not").await;
    let made = site
        .run("token create --role router --id edge")
        .await
        .is(0, "leaves it out");
    assert_eq!(made.out.parse::<JoinToken>().unwrap().ca_sha256.len(), 1);

    site.copy(&format!("{HOME}/ca"), "backup");
    site.run("pki rotate").await.is(0, "its own differ");
    site.run("check").await.is(0, "the members trust the same issuers");
    let mended = read("home-1/tls/ca-controllers.pem");
    assert_eq!(mended.matches("BEGIN CERTIFICATE").count(), 1);
    // Java takes each section at the start of a line for a certificate.
    assert_eq!(mended.lines().filter(|line| line.starts_with("-----BEGIN")).count(), 1);
    site.run("pki rotate --dir backup --issuer admins --accept-risk lock-out-admins")
        .await
        .is(0, "done");
    site.has_voters(&[1]).await;
}

#[tokio::test]
async fn a_rotation_outdates_backups_and_invitations_but_no_operator() {
    let (site, _founder) = Site::running().await;
    site.run("pki operator bob --out bob").await.is(0, "hand it over");
    let bob = "--config bob/client.toml";
    site.invite(2, "").await;
    site.copy(&format!("{HOME}/ca"), "backup");
    site.run("pki rotate --issuer controllers").await.is(0, "back up");

    site.refuses("2", "", "a CA was replaced").await;
    site.run("token list").await.is(0, "0 of 1");
    site.run("pki rotate --dir backup").await.is(1, "is outdated");
    site.run(&format!("cluster invite {} --dir backup", site.host(3)))
        .await
        .is(1, "is outdated");
    let token = site.run(&format!("token create --role router --id edge {bob}")).await;
    fs::write(site.at("token"), token.is(0, "").out).unwrap();
    site.run("router enroll --token-file token").await.is(0, "");

    let by_bob = format!("pki rotate --issuer admins --dir {HOME}/ca {bob}");
    site.run(&by_bob).await.is(1, "still need it: admin/admin");
    assert!(site.days_left("bob/tls/certificate.pem").await <= 90);
    site.run("pki rotate --issuer admins").await.is(0, "done");
    site.run(&format!("cluster status {bob}")).await.is(0, "");
    fs::remove_file(site.at(&format!("{HOME}/ca/operators/complete"))).unwrap();
    site.run("pki rotate --issuer admins")
        .await
        .is(1, "a version before 0.7");
}

#[tokio::test]
async fn an_operator_is_rebuilt_from_the_authority_and_notices_another_cluster() {
    let (site, mut founder) = Site::running().await;
    fs::rename(site.at(HOME), site.at("lost")).unwrap();
    fs::create_dir(site.at(HOME)).unwrap();
    site.copy("lost/ca", &format!("{HOME}/ca"));
    site.run("cluster status").await.is(1, "pki operator");
    site.run("cluster init 127.0.0.1").await.is(1, "pki operator");
    let endpoint = site.host(1).replace("7601", "7603");
    site.run(&format!("pki operator admin --endpoint https://{endpoint}"))
        .await
        .is(0, "");
    site.has_voters(&[1]).await;

    founder.kill().await;
    fs::remove_dir_all(site.at("home-1")).unwrap();
    let _second = site.controller(1);
    eventually("another cluster is named", SOON, || async {
        let answer = site.run("routers ban edge --yes").await;
        expect(answer.code == 1 && answer.err.contains("delete `cluster-id`"), || {
            format!("{answer:?}")
        })
    })
    .await;
    fs::remove_file(site.at(&format!("{HOME}/cluster-id"))).unwrap();
    site.has_voters(&[1]).await;
}

#[tokio::test]
async fn a_certificate_that_the_cluster_rejects_replaces_none() {
    let (site, _founder) = Site::running().await;
    // No controller hears of this issuer.
    site.run("pki renew --issuer admins").await.is(0, "");
    site.run("pki rotate --days 30").await.is(1, "your certificate stays");
    site.run("pki rotate --issuer admins").await.is(0, "done");
    site.has_voters(&[1]).await;
}

#[tokio::test]
async fn the_steps_after_a_theft_fit_a_cluster_of_init() {
    let (site, mut founder) = Site::running().await;
    site.copy(HOME, "thief");
    for roles in ["admins", "routers", "routers"] {
        let steps = site
            .run(&format!("pki rotate --issuer {roles} --stolen"))
            .await
            .is(0, "")
            .out;
        for line in steps.lines().filter_map(|line| line.strip_prefix("   pilothouse ")) {
            site.run(line).await.is(0, "");
        }
        site.run("pki rotate").await.is(1, "");
        let out = steps.split_once("--out ").unwrap().1.lines().next().unwrap();
        site.run(&format!("pki show {out}/certificate.pem -o json"))
            .await
            .is(0, "localhost");
        founder.kill().await;
        site.copy(&format!("{out}/."), "home-1/tls");
        founder = site.controller(1);
        site.has_voters(&[1]).await;
        site.run("pki rotate").await.is(0, "nothing is due");
    }
    site.run("pki rotate --dir thief/ca --issuer routers")
        .await
        .is(1, "does not trust this CA");
    site.run("cluster status --tls-dir thief/tls")
        .await
        .is(1, "rejects your certificate");
}

#[tokio::test]
async fn a_backup_shortens_no_certificate_and_locks_no_operator_out() {
    let site = Site::prepared_with(1, " --days 30").await;
    let _founder = site.controller(1);
    site.has_voters(&[1]).await;
    site.copy(&format!("{HOME}/ca"), "backup");
    let raised = site.run("pki rotate --days 3650").await;
    site.run("pki operator bob --out bob").await.is(0, "");

    site.run("pki rotate --dir backup --issuer controllers")
        .await
        .is(0, "done");
    assert!(site.days_left("home-1/tls/certificate.pem").await > 3_640);
    site.run("pki rotate --dir backup --issuer admins")
        .await
        .is(1, "lock-out-admins");
    site.run("cluster status --config bob/client.toml").await.is(0, "");
    raised.is(0, "back up");
    site.run("admins ban bobb").await.is(0, "knows no operator bobb");
}

#[tokio::test]
async fn read_only_files_create_a_token_after_a_new_issuer() {
    let (site, _founder) = Site::running().await;
    site.run("pki operator job --out job").await.is(0, "");
    let read_only = std::os::unix::fs::PermissionsExt::from_mode(0o400);
    fs::set_permissions(site.at("job/tls/ca-controllers.pem"), read_only).unwrap();
    site.run("pki rotate --issuer controllers").await.is(0, "done");
    let token = site
        .run("token create --role router --id edge --config job/client.toml")
        .await;
    fs::write(site.at("token"), token.is(0, "").out).unwrap();
    site.run("router enroll --token-file token").await.is(0, "");
}
