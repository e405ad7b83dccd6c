//! Commands that name a controller by its name or its host, also after it has moved.

use std::fs;

use super::Site;

#[tokio::test]
async fn moved_controller_keeps_its_name_and_frees_its_address() {
    let (site, _founder) = Site::running().await;
    let mut second = site.grow().await;
    let old_name = site.host(2).replace(':', "-");
    let [old_host, new_host] = [2, 5].map(|n| site.host(n).replace(":7601", ""));
    site.run(&format!("cluster promote {old_host} --dry-run"))
        .await
        .is(0, "is controller 2");
    site.run(&format!("debug log-level info --controller {old_name}"))
        .await
        .is(0, "is controller 2");
    site.run("cluster remove nobody")
        .await
        .is(2, &format!("2, named {old_name}"));
    site.run("cluster remove 0").await.is(2, "is not a number above 0");
    site.run("cluster remove nobody --yse")
        .await
        .is(2, "unexpected argument");

    second.kill().await;
    let config = site.at("home-2/controller.toml");
    let moved = fs::read_to_string(&config)
        .unwrap()
        .replace(&format!("{old_host}:"), &format!("{new_host}:"));
    fs::write(config, moved).unwrap();
    let mut second = site.controller(2);
    let addresses =
        format!("--peer https://{new_host}:7601 --router https://{new_host}:7602 --admin https://{new_host}:7603");
    site.run(&format!("cluster set-address {old_name} {addresses} --wait"))
        .await
        .is(0, "");
    let label = format!("{old_name} (current address {})", site.host(5));
    site.shows("cluster status", &format!("controller 2 is {label}")).await;
    second.kill().await;
    site.shows("check", &format!("{label} does not respond")).await;

    site.run(&format!("cluster invite {} --out third --learner", site.host(2)))
        .await
        .is(0, &format!("is named {old_name}_3"));
    fs::rename(site.at("third"), site.at("3")).unwrap();
    let _third = site.controller(3);
    site.logs("3.log", "caught up with the cluster").await;
    site.run(&format!("cluster remove {old_host} --dry-run"))
        .await
        .is(0, "is controller 3");
    site.run(&format!("cluster remove {new_host} --yes"))
        .await
        .is(0, "is controller 2");
    let members = site.has_voters(&[1]).await["members"].clone();
    assert_eq!(members[1]["name"], format!("{old_name}_3"));
}
