//! Daemons whose directory was copied or moved, so that their configuration names the old place.

use std::fs;

use super::{Site, steady};
use support::process::Process;

impl Site {
    fn controller_in(&self, home: &str) -> Process {
        let mut command = self.command(&format!("controller run --home {home}"));
        Process::of(command.envs(steady()), &self.at(&format!("{home}.log")))
    }

    /// Edits only the lines that a hint names, so that they lead to the home `larger`.
    fn follow_hint(&self, hint: &str, file: &str, old_home: &str) {
        let path = self.at("larger").join(file);
        let mut edited = String::new();
        for (number, line) in (1..).zip(fs::read_to_string(&path).unwrap().split_inclusive('\n')) {
            match hint.contains(&format!("({file}:{number})")) {
                true => edited += &line.replace(&format!("/{old_home}/"), "/larger/"),
                false => edited += line,
            }
        }
        fs::write(path, edited).unwrap();
    }
}

#[tokio::test]
async fn a_copied_controller_warns_and_a_moved_one_refuses() {
    let (site, mut founder) = Site::running().await;
    let cluster = site.has_voters(&[1]).await["cluster_id"].clone();
    founder.kill().await;
    site.copy("home-1", "larger");
    let mut copied = site.controller_in("larger");
    site.logs("larger.log", "data_dir (controller.toml:3)").await;
    site.shows("check", "warn  home_differs").await;
    site.shows("check", "tls.dir (controller.toml:4)").await;
    site.shows("controller check --home larger", "warn  home").await;
    copied.kill().await;

    fs::remove_dir_all(site.at("larger")).unwrap();
    fs::rename(site.at("home-1"), site.at("larger")).unwrap();
    site.run("controller check --home larger").await.is(1, "fail  home");
    let refused = site
        .run("controller run --home larger")
        .await
        .is(1, "its files are in its home");
    assert!(!site.at("home-1").exists());

    site.follow_hint(&refused.err, "controller.toml", "home-1");
    let _moved = site.controller_in("larger");
    assert_eq!(site.has_voters(&[1]).await["cluster_id"], cluster);
    assert!(!site.run("check").await.out.contains("home_differs"));
}

#[tokio::test]
async fn a_copied_router_warns_and_a_moved_one_uses_its_home() {
    let (site, mut founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --home edge")
        .await
        .is(0, "");
    site.copy("edge", "larger");
    let mut copied = site.router("larger");
    site.logs("larger.log", "larger/data in its home is unused").await;
    site.shows("check --routers", "home_differs").await;
    copied.kill().await;

    // Without a controller, only the saved list can make the router ready.
    founder.kill().await;
    fs::remove_dir_all(site.at("edge")).unwrap();
    let mut moved = site.router("larger");
    site.shows("status --home larger", "the router uses").await;
    site.run("router reload --home larger").await.is(0, "unchanged");
    let status = site.shows("status --home larger -o json", "home_differs").await.json();
    assert_eq!(status["held"]["controllers"], serde_json::json!([1]));
    let _founder = site.controller(1);
    site.shows("routers convergence", "1 of 1").await;
    moved.kill().await;

    let checked = site.run("router check --home larger").await.is(0, "warn  home");
    site.follow_hint(&checked.out.replace("http (", ""), "router.toml", "edge");
    let mut half_edited = site.router("larger");
    let status = site.shows("status --home larger -o json", "set http (").await;
    half_edited.kill().await;
    site.follow_hint(&status.out, "router.toml", "edge");
    let _edited = site.router("larger");
    assert!(
        !site
            .shows("status --home larger -o json", "edge-1")
            .await
            .out
            .contains("home_differs")
    );
    assert!(!site.at("edge").exists());
}

#[tokio::test]
async fn a_router_takes_its_list_and_floor_to_a_new_data_dir() {
    let (site, mut founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --home edge")
        .await
        .is(0, "");
    founder.kill().await;
    let config = site.at("edge/router.toml");
    fs::write(
        &config,
        fs::read_to_string(&config).unwrap().replace("/edge/data", "/disk"),
    )
    .unwrap();

    // Not even root can write the floor while this is in the way.
    fs::create_dir_all(site.at("disk/floor.tmp")).unwrap();
    let mut hindered = site.router("edge");
    let before = site
        .shows("status --home edge -o json", "until its saved state is copied")
        .await
        .json();
    assert_eq!(before["held"]["controllers"], serde_json::json!([1]));
    site.logs("edge.log", "cannot copy the saved state").await;
    hindered.kill().await;

    fs::remove_dir(site.at("disk/floor.tmp")).unwrap();
    let mut moved = site.router("edge");
    let after = site.shows("status --home edge -o json", "edge-1").await;
    assert!(!after.out.contains("home_differs"), "{after:?}");
    assert_eq!(after.json()["held"], before["held"]);
    assert!(site.at("disk/http.sock").exists());
    assert_eq!(
        fs::read(site.at("disk/floor")).unwrap(),
        fs::read(site.at("edge/data/floor")).unwrap()
    );
    moved.kill().await;

    // The disk is not mounted, so the directory is missing, or else empty.
    fs::rename(site.at("disk"), site.at("unmounted")).unwrap();
    let mut without_disk = site.router("edge");
    let status = site.shows("status --home edge -o json", "the older state").await;
    assert!(status.out.contains("mount it"), "{status:?}");
    site.run("router reload --home edge")
        .await
        .is(0, "data_dir of the file is not in effect");
    without_disk.kill().await;

    fs::create_dir(site.at("disk")).unwrap();
    let mut on_mount_point = site.router("edge");
    site.shows("status --home edge -o json", "delete data/copied-to").await;
    assert_eq!(fs::read_dir(site.at("disk")).unwrap().count(), 0);
    on_mount_point.kill().await;

    // The hint's way to a new disk.
    fs::remove_file(site.at("edge/data/copied-to")).unwrap();
    let _router = site.router("edge");
    let status = site.shows("status --home edge -o json", "edge-1").await;
    assert!(!status.out.contains("home_differs"), "{status:?}");
    assert!(site.at("disk/list.current").exists());
}

#[tokio::test]
async fn a_link_a_flag_and_another_routers_files_are_no_move() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --home edge")
        .await
        .is(0, "");
    std::os::unix::fs::symlink("edge", site.at("link")).unwrap();
    site.copy("edge", "shared");
    for flags in [
        "--home link",
        "--home edge --data-dir other",
        "--home shared --id edge-2",
    ] {
        let checked = site
            .shows(&format!("router check {flags}"), "configured consistently")
            .await;
        assert!(!checked.out.contains("its home"), "{checked:?}");
    }
}
