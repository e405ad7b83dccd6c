//! Commands find the majority, whichever endpoint comes first.

use std::fs;

use support::fleet::Fleet;
use support::ports::free_port;
use support::{SOON, eventually, http};

#[tokio::test]
async fn a_member_that_is_cut_off_at_the_first_endpoint_fails_no_change() {
    let mut fleet = Fleet::found(3).await;
    fleet.controllers[0].1.kill().await;
    // Or it could win the election itself.
    fleet.settled(2).await;
    let (ports, first) = &mut fleet.controllers[0];
    // The others dial its former port, so it hears no leader.
    let (old, new) = (
        format!("127.0.0.1:{}\"", ports.peer),
        format!("127.0.0.1:{}\"", free_port()),
    );
    let config = fs::read_to_string(&first.config).unwrap();
    let (members, listeners) = config.split_once("[listen]").unwrap();
    fs::write(
        &first.config,
        format!("{members}[listen]{}", listeners.replace(&old, &new)),
    )
    .unwrap();
    first.run();
    let http = ports.http;
    eventually("the first is up", SOON, || http::get(http, "/livez")).await;
    fleet.settled(2).await;
    fleet.cli(&["routers", "ban", "edge-1"]).await.is(0, "");
}
