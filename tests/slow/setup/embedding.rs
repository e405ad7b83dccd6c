//! Runs the example of the router library against a real controller.

use std::cell::RefCell;

use super::Site;
use support::{SOON, eventually, expect};

#[allow(dead_code, unreachable_pub, reason = "it is a program of its own")]
#[path = "../../../src/router/example.rs"]
mod example;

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
    let config = example::enrolled("edge-1", &site.at("edge"), std::slice::from_ref(&seed));
    let applied = RefCell::new(Vec::new());
    let arrived = eventually("the list is applied", SOON, || async {
        expect(*applied.borrow() == [seed.clone()], || {
            format!("{:?}", applied.borrow())
        })
    });
    tokio::select! {
        ended = example::follow(config, |endpoints| *applied.borrow_mut() = endpoints) => panic!("{ended:?}"),
        () = arrived => {}
    }
}
