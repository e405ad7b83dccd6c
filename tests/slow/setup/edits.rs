//! An edit of a generated file takes effect, or the operator hears why not.

use std::fs;

use super::Site;
use support::{SOON, eventually, expect};

impl Site {
    fn append(&self, file: &str, line: &str) {
        let text = fs::read_to_string(self.at(file)).unwrap();
        fs::write(self.at(file), format!("{text}{line}\n")).unwrap();
    }
}

#[tokio::test]
async fn a_key_can_be_appended_to_each_generated_file() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --home edge")
        .await
        .is(0, "");
    let join = "controller join --id 4 --name four --trust-domain example.org --data-dir four/data --tls-dir four/tls";
    site.run(join).await.is(0, "");
    site.append("edge/router.toml", "http = '127.0.0.1:7080'");
    for file in ["home-1/controller.toml", "four/controller.toml", "edge/router.toml"] {
        site.append(file, "zone = 'north'");
        site.run(&format!("config show --config {file}")).await.is(0, "north");
    }
    site.append("config/pilothouse/client.toml", "tls.insecure = false");
    site.append("config/pilothouse/client.toml", "insecure_off_loopback = false");
    site.run("cluster status").await.is(0, "leader");

    for file in ["home-1/controller.toml", "four/controller.toml", "edge/router.toml"] {
        site.append(file, "ca_controllers = '/bare.pem'");
        site.append(file, "tls.key = '/dotted.pem'");
        let show = format!("config show --origin --config {file}");
        let shown = site.run(&show).await.is(0, "/dotted.pem");
        let line = shown.out.lines().find(|line| line.contains("/bare.pem")).unwrap();
        assert!(line.contains("tls.ca_controllers") && line.contains(file), "{line}");
        site.append(file, "key = '/twice.pem'");
        site.run(&show).await.is(1, "tls.key is set twice");
    }
}

#[tokio::test]
async fn an_edited_address_is_reported_until_its_command_has_run() {
    let (site, mut founder) = Site::running().await;
    founder.kill().await;
    let public = site.host(9);
    let file = site.at("home-1/controller.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replace(":7602\"]", &format!(":7602\", 'https://{public}']"))).unwrap();
    let _founder = site.controller(1);
    let warning = site.shows("check", "warn  address_unlisted").await.out;
    site.run("health --home home-1").await.is(0, "");

    let (_, command) = warning.split_once("does not list: run `pilothouse ").unwrap();
    site.run(command.split('`').next().unwrap()).await.is(0, "were changed");
    site.run("cluster members").await.is(0, &public);
    eventually("the warning ends", SOON, || async {
        let checked = site.run("check").await.out;
        expect(!checked.contains("address_unlisted"), || checked.clone())
    })
    .await;
}
