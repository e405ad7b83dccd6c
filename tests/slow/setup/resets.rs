//! `controller reset` and `router reset`.

use std::fs;
use std::path::{Path, PathBuf};

use super::Site;
use super::questions::declining;
use support::process::Process;

const RESET: &str = "controller reset --yes --home home-1";

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().into_string().unwrap()));
    names.sort();
    names
}

#[tokio::test]
async fn controller_reset_moves_its_files_and_bars_only_the_old_invitation() {
    let site = Site::prepared_with(1, " --trust-domain example.org").await;
    let mut founder = site.controller(1);
    let status = site.has_voters(&[1]).await;
    site.logs("home-1/history.toml", "founded").await;
    site.run(RESET).await.is(1, "still runs");
    // Without its data, the running controller holds no lock there.
    fs::rename(site.at("home-1/data"), site.at("away")).unwrap();
    site.run(RESET).await.is(1, "still runs");
    founder.kill().await;
    fs::rename(site.at("away"), site.at("home-1/data")).unwrap();

    fs::write(site.at("home-1/notes"), "mine").unwrap();
    let before = names_in(&site.at("home-1"));
    let question = declining(&site, "controller reset --home home-1").await;
    question
        .is(1, "controller 1 (")
        .is(1, status["cluster_id"].as_str().unwrap());
    site.run("controller reset --home home-1").await.is(2, "--yes");
    site.run("router reset --yes --home home-1")
        .await
        .is(1, "belongs to a controller");
    assert_eq!(names_in(&site.at("home-1")), before);

    let aside = PathBuf::from(site.run(RESET).await.is(0, "hold keys").out.trim());
    assert_eq!(names_in(&aside), ["controller.toml", "data", "tls"]);
    let folder = aside.file_name().unwrap().to_str().unwrap();
    assert_eq!(
        names_in(&site.at("home-1")),
        ["backups", folder, "history.toml", "notes"]
    );
    site.run(RESET).await.is(0, "nothing was changed");
    site.run("controller run --invitation 1 --home home-1")
        .await
        .is(1, "until `controller reset`");

    // The manual says that moving the files back undoes a reset.
    for name in names_in(&aside) {
        fs::rename(aside.join(&name), site.at("home-1").join(name)).unwrap();
    }
    let mut founder = site.controller(1);
    assert_eq!(site.has_voters(&[1]).await["cluster_id"], status["cluster_id"]);
    founder.kill().await;

    // A home of version 0.11 has no record.
    fs::remove_file(site.at("home-1/history.toml")).unwrap();
    site.run(RESET).await.is(0, "");
    site.run("controller run --invitation 1 --home home-1")
        .await
        .is(1, "must not found");
    let again = Site::prepared_with(1, " --trust-domain example.org").await;
    fs::rename(site.at("home-1"), again.at("home-1")).unwrap();
    let _founder = again.controller(1);
    again.has_voters(&[1]).await;
}

#[tokio::test]
async fn reset_keeps_a_linked_data_directory_and_the_original_of_a_copied_home() {
    let (site, mut founder) = Site::running().await;
    founder.kill().await;
    fs::create_dir(site.at("copy")).unwrap();
    fs::copy(site.at("home-1/controller.toml"), site.at("copy/controller.toml")).unwrap();
    site.run("controller reset --yes --home copy")
        .await
        .is(0, "home-1/data is outside the home");

    fs::rename(site.at("home-1/data"), site.at("disk")).unwrap();
    std::os::unix::fs::symlink(site.at("disk"), site.at("home-1/data")).unwrap();
    let data = names_in(&site.at("disk"));
    assert!(data.contains(&"log".to_owned()));
    let config = fs::read_to_string(site.at("home-1/controller.toml")).unwrap();
    fs::write(site.at("home-1/controller.toml"), config + "broken").unwrap();
    let folders = site.run(RESET).await.is(0, "").out;
    assert_eq!(names_in(Path::new(folders.lines().last().unwrap())), data);
    assert!(site.at("home-1/data").is_symlink() && names_in(&site.at("disk")).len() == 1);
    site.run(RESET).await.is(0, "nothing was changed");
}

#[tokio::test]
async fn reset_of_a_manual_setup_or_of_a_strange_folder_moves_nothing() {
    let site = Site::prepared(1).await;
    for (role, keys) in [("controller", "name = 'c'"), ("router", "id = 'r'")] {
        fs::create_dir_all(site.at(role).join("data")).unwrap();
        site.run(&format!("{role} reset --yes --home {role}"))
            .await
            .is(0, "nothing was changed");
        let config = format!("{keys}\ndata_dir = '/srv/state'\ntls.dir = '/srv/keys'\n");
        fs::write(site.at(&format!("{role}/{role}.toml")), config).unwrap();
        for flag in [format!("--home {role}"), format!("--config {role}/{role}.toml")] {
            let answer = site
                .run(&format!("{role} reset --yes {flag}"))
                .await
                .is(1, "set up by hand");
            assert!(answer.out.ends_with(".toml\n/srv/state\n/srv/keys\n"), "{answer:?}");
        }
        assert_eq!(names_in(&site.at(role)).len(), 2);
    }
}

#[tokio::test]
async fn router_enrolls_again_after_the_steps_that_its_reset_names() {
    let (site, _founder) = Site::running().await;
    let seed = format!("https://{}", site.host(1).replace(":7601", ":7602"));
    site.run(&format!("token create --id edge-1 --seed {seed} --out token"))
        .await
        .is(0, "");
    let start = "router run --token-file token";
    let mut router = Process::of(&mut site.command(start), &site.at("router.log"));
    site.shows("routers list", "newest").await;
    site.run("router reset --yes").await.is(1, "still runs");
    router.kill().await;
    let config = site.at("state/pilothouse/router/router.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, text.replace("seeds = [", "seeds = ['https://localhost:1',")).unwrap();

    let answer = site
        .run("router reset --yes")
        .await
        .is(0, "router edge-1 (")
        .is(0, "of cluster");
    assert_eq!(
        names_in(Path::new(answer.out.trim())),
        ["data", "router-starts", "router.toml", "tls"]
    );
    site.run(start).await.is(1, "edge-1");
    let steps = Vec::from_iter(
        answer
            .err
            .split('`')
            .filter_map(|text| text.strip_prefix("pilothouse ")),
    );
    assert_eq!(
        steps,
        [
            "routers forget edge-1",
            "token create --id edge-1 --seed https://localhost:1 --out token"
        ]
    );
    for step in steps {
        site.run(step).await.is(0, "");
    }
    let _router = Process::of(&mut site.command(start), &site.at("router.log"));
    site.shows("routers list", "newest").await;
}
