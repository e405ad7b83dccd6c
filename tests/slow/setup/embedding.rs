//! Runs the examples of the Rust API against a real controller.

use std::cell::RefCell;

use pilothouse_router::HeldList;

use super::Site;
use support::{SOON, eventually, expect};

#[allow(dead_code, unreachable_pub, reason = "it is a program of its own")]
#[path = "../../../src/router/example.rs"]
mod example;

#[allow(unreachable_pub, reason = "it is a part of another program")]
#[path = "../../../src/admin_example.rs"]
mod admin_example;

#[tokio::test]
async fn documented_admin_call_names_the_controllers() {
    let (site, _founder) = Site::running().await;
    let config = std::fs::read_to_string(site.at("config/pilothouse/client.toml")).unwrap();
    let config: toml_edit::DocumentMut = config.parse().unwrap();
    let endpoint = config["endpoints"][0].as_str().unwrap();
    let tls_dir = config["tls"]["dir"].as_str().unwrap();
    let names = admin_example::controller_names(endpoint, tls_dir.as_ref())
        .await
        .unwrap();
    assert_eq!(names.len(), 1);
    site.run("cluster status").await.is(0, &names[0]);
}

fn endpoints_of(held: &HeldList) -> Vec<String> {
    let endpoints = held
        .list
        .controllers()
        .iter()
        .flat_map(|controller| &controller.endpoints);
    endpoints.map(ToString::to_string).collect()
}

#[tokio::test]
async fn embedded_router_follows_the_list() {
    let (site, _founder) = Site::running().await;
    site.share_token().await;
    site.run("router enroll --token-file token --id edge-1 --home edge")
        .await
        .is(0, "");
    // The list must come over TLS, not from the disk.
    std::fs::remove_dir_all(site.at("edge/data")).unwrap();
    let seed = format!("https://{}", site.host(1).replace(":7601", ":7602"));
    let config = example::enrolled(site.at("edge/router.toml").to_str().unwrap()).unwrap();
    let applied = RefCell::new(Vec::new());
    let arrived = eventually("the list is applied", SOON, || async {
        expect(*applied.borrow() == [seed.clone()], || {
            format!("{:?}", applied.borrow())
        })
    });
    tokio::select! {
        ended = example::follow(config, |held| *applied.borrow_mut() = endpoints_of(held)) => panic!("{ended:?}"),
        () = arrived => {}
    }
}
