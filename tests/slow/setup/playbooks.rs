//! A script that changes the cluster can run twice.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::Site;

impl Site {
    async fn changes_once(&self, line: &str, done: &str, refusal: &str) {
        self.run(&format!("{line} --if-needed")).await.is(0, done);
        self.is_already_done(line, refusal).await;
    }

    async fn is_already_done(&self, line: &str, refusal: &str) {
        assert_eq!(
            self.run(&format!("{line} --if-needed")).await.is(0, "").out,
            "unchanged\n"
        );
        self.run(line).await.is(1, refusal);
    }
}

#[tokio::test]
async fn changes_of_the_membership_can_be_repeated() {
    let (site, _founder) = Site::running().await;
    // Controller 2 never starts, so an id below the next free one was never a member's.
    site.invite(2, " --learner").await;
    site.invite(3, " --learner").await;
    let _learner = site.controller(3);
    let host = site.host(3);
    site.shows("cluster members", &host).await;

    site.changes_once(
        "cluster promote 1 3 --wait",
        "controller 3 is now a voter",
        "already a voter",
    )
    .await;
    site.is_already_done(&format!("cluster add --peer https://{host}"), "already a member")
        .await;
    site.changes_once("cluster demote 3 --yes", "now a learner", "already a learner")
        .await;
    let second = host.replace(":7601", ":7609");
    let readdress = format!("cluster set-address 3 --peer https://{host} --peer https://{second}");
    site.changes_once(&readdress, "were changed", "already has").await;
    site.changes_once(
        "cluster remove 3 --accept-risk strand-routers",
        "was removed",
        "not a member",
    )
    .await;
    for mistake in ["remove 2", "remove 33", "promote 3", "demote 3"] {
        site.run(&format!("cluster {mistake} --if-needed"))
            .await
            .is(1, "not a member");
    }
    site.run("cluster demote 1 --if-needed").await.is(1, "last voter");
}

#[tokio::test]
async fn unban_and_forget_can_be_repeated() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    let mut router = site.router("edge");
    site.shows("routers list -l rack=7", "edge-1").await;
    router.kill().await;
    site.changes_once("routers forget edge-1", "was deleted", "is unknown")
        .await;
    let filtered = site.run("routers forget -l rack=8 --yes --if-needed -o json").await;
    assert_eq!(filtered.json(), serde_json::json!({ "unchanged": true }));
    for group in ["routers", "admins"] {
        site.run(&format!("{group} ban lost")).await.is(0, "");
        site.changes_once(&format!("{group} unban lost"), "no longer banned", "not banned")
            .await;
    }
}

#[tokio::test]
async fn a_repeated_invite_keeps_the_first_invitation() {
    let (site, _founder) = Site::running().await;
    let invite = format!("cluster invite {} -o json --out", site.host(2));
    site.run(&format!("{invite} missing/2")).await.is(1, "does not exist");
    let report = site.run(&format!("{invite} 2")).await.json();
    assert!(report["controller"] == 2 && report["invitation"].is_null(), "{report}");
    assert_eq!(site.at("2").metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let first = fs::read(site.at("2")).unwrap();
    site.run(&format!("{invite} 2")).await.is(1, "already exists");
    assert_eq!(fs::read(site.at("2")).unwrap(), first);
    assert_eq!(site.has_voters(&[1]).await["next_id"], 3);
    let _invited = site.controller(2);
    site.shows("cluster members", &site.host(2)).await;
}
