//! A cluster of one that has had two voters, as each has during a replacement.

use nix::sys::signal::Signal;

use super::Site;
use support::process::Process;

/// Moves the cluster from host 1 to host 2, and returns the new controller.
async fn replace(site: &Site, mut founder: Process) -> Process {
    site.invite(2, "").await;
    let successor = site.controller(2);
    let line = format!("cluster replace 1 --peer https://{} --yes", site.host(2));
    site.run(&line).await.is(0, "");
    founder.kill().await;
    successor
}

/// Restores the cluster at the address of host 2. Returns the controller, and what the command prints before it acts.
async fn restore(site: &Site, mut lost: Process) -> (Process, String) {
    site.run("snapshot save backup").await.is(0, "");
    lost.kill().await;
    std::fs::remove_dir_all(site.at("home-2/data")).unwrap();
    std::fs::remove_dir_all(site.at("home-2/tls")).unwrap();
    site.run("pki issue controller 50 --with-router-issuer --out home-2/tls")
        .await
        .is(0, "");
    let line = "controller restore --from backup --home home-2";
    let unconfirmed = site.run(line).await;
    site.run(&format!("{line} --yes")).await.is(0, "continues alone");
    let restored = Process::of(&mut site.command("controller run --home home-2"), &site.at("50.log"));
    (restored, unconfirmed.err)
}

#[tokio::test]
async fn a_replacement_waits_for_the_invited_controller_and_for_routers() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    let mut router = site.router("edge");
    site.shows("routers convergence", "1 of 1").await;
    site.invite(2, "").await;
    let line = format!("cluster replace 1 --peer https://{} --yes", site.host(2));
    let impatient = site.run(&format!("{line} --timeout 5")).await;
    impatient.is(1, "the invitation is still valid");
    let mut replacement = Process::of(&mut site.command(&line), &site.at("replace.log"));
    site.logs("replace.log", "waiting for the invited controller").await;

    router.signal(Signal::SIGSTOP);
    let _successor = site.controller(2);
    site.logs("replace.log", "waiting for routers").await;
    router.signal(Signal::SIGCONT);
    assert!(replacement.exited().await.success(), "{}", replacement.tail());
    site.has_voters(&[2]).await;
}

#[tokio::test]
async fn a_router_that_enrolls_after_a_replacement_follows_a_restore() {
    let (site, founder) = Site::running().await;
    let controller = replace(&site, founder).await;
    site.share_token().await;
    let _router = site.router("edge");
    site.shows("routers convergence", "1 of 1").await;
    let _restored = restore(&site, controller).await;
    site.shows("routers convergence", "1 of 1").await;
}

#[tokio::test]
async fn commands_name_the_second_voter_that_an_older_router_needs() {
    let (site, founder) = Site::running().await;
    site.share_token().await;
    let mut router = site.router("edge");
    site.shows("routers convergence", "1 of 1").await;
    let controller = replace(&site, founder).await;
    site.shows("routers convergence", "1 of 1").await;
    router.kill().await;
    site.run("pki rotate --issuer controllers")
        .await
        .is(1, "promote a second voter");

    let _router = site.router("edge");
    let (_controller, warning) = restore(&site, controller).await;
    assert!(warning.contains("promote a second voter"), "{warning}");
    site.shows("check", "second_voter_needed").await;
}
