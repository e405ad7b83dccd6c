//! Runs the example of the router library against a real controller.

use std::cell::RefCell;

use pilothouse::router::TlsFile;
use pilothouse::router::config::RouterFile;

use crate::support::fleet::Fleet;
use crate::support::{SOON, eventually, expect};

#[allow(dead_code, unreachable_pub, reason = "it is a program of its own")]
#[path = "../../../src/router/example.rs"]
mod example;

#[tokio::test]
async fn embedded_router_follows_the_list() {
    let (fleet, folder) = (Fleet::found(1).await, tempfile::tempdir().unwrap());
    let seed = format!("http://127.0.0.1:{}", fleet.router_ports()[0]);
    let config = RouterFile {
        id: Some("edge-1".to_owned()),
        data_dir: Some(folder.path().join("edge-1")),
        seeds: vec![seed.clone()],
        tls: TlsFile::plain(),
        ..RouterFile::default()
    };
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
