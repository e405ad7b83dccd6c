//! The log of a running cluster is on sled, not only in the journal.

use support::fleet::Fleet;
use support::{SOON, eventually, expect};

#[tokio::test]
async fn membership_reaches_sled_while_the_controller_runs() {
    let mut fleet = Fleet::found(1).await;
    let file = fleet.data("controller-1").join("log/db");
    let member = format!("127.0.0.1:{}", fleet.controllers[0].0.peer);
    eventually("the member's address is in sled's file", SOON, async || {
        let bytes = std::fs::read(&file).unwrap();
        expect(String::from_utf8_lossy(&bytes).contains(&member), || {
            format!("{} bytes", bytes.len())
        })
    })
    .await;
    fleet.controllers[0].1.kill().await;
    fleet.controllers[0].1.run();
    fleet.settled(1).await;
}
