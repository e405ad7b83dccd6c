//! Who joins with an invitation, who becomes a voter, and what a refusal leaves behind.

use std::fs;

use pilothouse_tls::enrolment::invitation::InvitationFile;

use super::Site;
use support::process::Process;

impl Site {
    /// Invites host N into the file `N`. Returns the id of the token.
    pub(super) async fn invite(&self, n: u8, flags: &str) -> String {
        let made = self
            .run(&format!("cluster invite {} -o json{flags}", self.host(n)))
            .await
            .json();
        fs::write(self.at(&n.to_string()), made["invitation"].as_str().unwrap()).unwrap();
        made["token_id"].as_str().unwrap().to_owned()
    }

    /// Expects that a start with this file fails, and leaves neither a key nor a configuration.
    pub(super) async fn refuses(&self, file: &str, flags: &str, words: &str) {
        let start = format!("controller run --invitation {file} --home refused{flags}");
        let answer = self.run(&start).await.is(1, words);
        assert!(!answer.err.contains("phi1_"), "{answer:?}");
        assert!(!self.at("refused/tls").exists() && !self.at("refused/controller.toml").exists());
    }

    pub(super) fn edit(&self, file: &str, to: &str, change: impl FnOnce(&mut InvitationFile)) {
        let mut read: InvitationFile = fs::read_to_string(self.at(file)).unwrap().parse().unwrap();
        change(&mut read);
        fs::write(self.at(to), read.to_string()).unwrap();
    }
}

#[tokio::test]
async fn invited_controllers_become_voters_in_pairs_and_a_demoted_one_stays_a_learner() {
    let (site, mut founder) = Site::running().await;
    for (n, flags) in [(2, " --learner"), (3, ""), (4, "")] {
        site.invite(n, flags).await;
    }
    site.run("token list").await.is(0, "controller 3 at 127.");
    let _learners = [2, 3].map(|n| site.controller(n));
    for n in [2, 3] {
        site.shows("cluster members", &site.host(n)).await;
    }
    site.has_voters(&[1]).await;
    let status = site.run("cluster status").await;
    status
        .is(0, "controller 3 stays a learner")
        .is(0, "2 voters tolerate no more failures than 1");
    let mut fourth = site.controller(4);
    site.has_voters(&[1, 3, 4]).await;
    let status = site.run("cluster status").await;
    assert!(!status.out.contains("stays a learner"), "{status:?}");
    let audit = site.shows("events --audit -o json", "promote").await.out;
    assert!(
        audit.contains("\"invite\"") && audit.contains("use_invitation"),
        "{audit}"
    );

    // The same line works without the file.
    fourth.kill().await;
    fs::remove_file(site.at("4")).unwrap();
    let _fourth = site.controller(4);
    site.shows("cluster status", "failure tolerance  1").await;
    site.run("cluster demote 3 --yes").await.is(0, "");
    site.invite(5, "").await;
    let _fifth = site.controller(5);
    site.has_voters(&[1, 4, 5]).await;

    // The operator's settings outlive the founder, whose file starts no second cluster.
    founder.kill().await;
    site.has_voters(&[1, 4, 5]).await;
    site.refuses("1", "", "its cluster already exists").await;
}

#[tokio::test]
async fn invite_says_why_the_new_controller_will_not_vote() {
    let (site, _founder) = Site::running().await;
    let invited = site.run(&format!("cluster invite {}", site.host(2))).await;
    invited
        .is(0, "controller 2 stays a learner")
        .is(0, "another invited controller");
    let meant = site.run(&format!("cluster invite {} --learner", site.host(3))).await;
    assert!(!meant.is(0, "").err.contains("stays a learner"));
}

#[tokio::test]
async fn unusable_invitation_gets_its_reason_and_leaves_nothing() {
    let ((site, _founder), other) = tokio::join!(Site::running(), Site::prepared(1));
    site.run(&format!("cluster init {}", site.host(9)))
        .await
        .is(1, "already exists");
    site.run(&format!("cluster invite {}", site.host(1)))
        .await
        .is(1, "controller 1 has it");
    let revoked = site.invite(2, "").await;
    site.run(&format!("cluster invite {}", site.host(2)))
        .await
        .is(1, "invited already");
    site.run(&format!("token revoke {revoked}")).await.is(0, "was revoked");
    site.refuses("2", "", "it was revoked").await;
    site.edit("2", "late", |file| file.expires_s = 1);
    site.refuses("late", "", "it has expired").await;
    site.edit("1", "late", |file| {
        (file.expires_s, file.peer) = (1, format!("https://{}", site.host(8)))
    });
    site.refuses("late", "", "it has expired").await;

    site.invite(3, "").await;
    fs::write(site.at("cut"), &fs::read(site.at("3")).unwrap()[..2_000]).unwrap();
    site.refuses("cut", "", "is cut off").await;
    site.edit("3", "unsealed", |file| {
        (file.founders, file.token) = (vec![file.peer.clone()], String::new())
    });
    site.refuses("unsealed", "", "its keys cannot be opened").await;
    site.refuses("3", " --service api=nowhere", "--service").await;
    let elsewhere = format!(
        "controller run --invitation 3 --home elsewhere --listen-peer {}",
        site.host(7)
    );
    let waiting = Process::of(&mut site.command(&elsewhere), &site.at("elsewhere.log"));
    site.logs("elsewhere.log", "cannot reach the invited host").await;
    drop(waiting);
    let foreign = format!("controller run --invitation {} --home home-1", other.at("1").display());
    site.run(&foreign).await.is(1, "for another cluster");

    let mut third = site.controller(3);
    site.shows("cluster members", &site.host(3)).await;
    third.kill().await;
    site.refuses("3", "", "another host has used it").await;
    let status = site.has_voters(&[1]).await;
    assert_eq!(
        (&status["members"][1]["id"], &status["next_id"]),
        (&3.into(), &4.into())
    );
}
