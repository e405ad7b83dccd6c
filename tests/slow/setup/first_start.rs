//! First starts that come too early, twice, or with the wrong token.

use std::fs;
use std::os::unix::net::UnixDatagram;

use nix::sys::signal::Signal;

use super::Site;
use support::SOON;
use support::process::Process;

#[tokio::test]
async fn first_starts_wait_for_the_cluster() {
    let (site, mut founder) = Site::running().await;
    site.share_token().await;
    site.invite(2, "").await;
    founder.kill().await;
    site.run("router enroll --token-file token --id edge-2")
        .await
        .is(1, "no controller issued");

    let manager = UnixDatagram::bind(site.at("notify")).unwrap();
    manager.set_read_timeout(Some(SOON)).unwrap();
    let line = "router run --token-file token --id edge-1 --home edge";
    let mut stopped = Process::of(
        site.command(line).env("NOTIFY_SOCKET", site.at("notify")),
        &site.at("stopped.log"),
    );
    let mut message = [0; 100];
    let length = manager.recv(&mut message).unwrap();
    assert!(message[..length].starts_with(b"READY=1\nSTATUS=waiting for the cluster"));
    let length = manager.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"WATCHDOG=1\n");
    site.logs("stopped.log", "waiting for the cluster").await;
    site.run(line).await.is(1, "another process is setting up");
    stopped.signal(Signal::SIGTERM);
    assert!(stopped.exited().await.success());

    let _waiting = [site.router("edge"), site.controller(2)];
    for log in ["edge.log", "2.log"] {
        site.logs(log, "waiting for the cluster").await;
    }
    let _founder = site.controller(1);
    site.shows("routers list", "edge-1").await;
    site.shows("cluster members", &site.host(2)).await;
}

#[tokio::test]
async fn an_enrolled_router_reports_a_token_of_another_cluster() {
    let ((site, _founder), (other, _other)) = tokio::join!(Site::running(), Site::running());
    tokio::join!(site.share_token(), other.share_token());
    site.run("router enroll --token-file token --id edge-1 --data-dir edge/data")
        .await
        .is(0, "");
    fs::copy(other.at("token"), site.at("token")).unwrap();
    let _router = site.router("edge");
    site.shows("routers show edge-1", "the token is for the cluster").await;
}

#[tokio::test]
async fn a_token_is_neither_exposed_nor_lost_without_a_word() {
    let (site, _founder) = Site::running().await;
    let create = |out: std::process::Stdio| {
        let ended = site
            .command("token create --role router --id edge")
            .stdout(out)
            .output()
            .unwrap();
        support::fleet::Answer::from(ended)
    };
    let file = fs::File::create(site.at("open")).unwrap();
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))
        .unwrap();
    create(file.into()).is(0, "");
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&site.at("open").metadata().unwrap()) & 0o777,
        0o600
    );
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    create(full.into()).is(1, "token revoke");
}

#[tokio::test]
async fn a_first_start_reads_a_replaced_token() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("pki rotate --issuer controllers").await.is(0, "done");
    let _router = site.router("edge");
    site.logs("edge.log", "create a new token").await;
    site.share_token().await;
    site.shows("routers list", "edge-1").await;
}
