//! The whole product with real processes: a host dies with its server and the leader, and no new client fails.

use std::path::Path;

use support::application::{answering, application, connect, connected_to, echoes, until_answering};
use support::fleet::Fleet;
use support::ports::free_port;
use support::process::binary;
use support::{SOON, eventually, expect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_outlive_the_host_of_the_leader_which_then_returns() {
    let server_port = free_port();
    let mut numbers = vec![1, 2, 3];
    let mut servers = Vec::from_iter(numbers.iter().map(|number| application(*number, server_port)));
    let services = format!("[services]\napi = ['127.0.0.{{n}}:{server_port}']\n");
    let mut fleet = Fleet::found_by(Path::new(binary()), &services, 3).await;
    let port = free_port();
    fleet.router_with(
        "edge",
        &format!("output.forward = [{{ service = 'api', listen = '{port}' }}]"),
    );
    eventually("the first client", SOON, || connect(port)).await;
    until_answering(port, &numbers).await;

    let leader = fleet.leader().await;
    let lost = numbers.remove(leader);
    let mut kept = connected_to(numbers[0], port).await;
    drop(servers.remove(leader));
    fleet.controllers[leader].1.kill().await;
    refuses(lost, server_port).await;
    assert_eq!(answering(port).await, numbers);

    // A registration is a write, so it needs a new leader.
    fleet.router("late");
    eventually("the new router is registered", SOON, async || {
        let shown = fleet.cli(&["routers", "show", "late", "-o", "json"]).await;
        expect(shown.code == 0 && shown.json()["registered"] == true, || {
            format!("{shown:?}")
        })
    })
    .await;
    assert_ne!(fleet.leader().await, leader);

    servers.push(application(lost, server_port));
    fleet.controllers[leader].1.run();
    fleet.settled(3).await;
    until_answering(port, &[1, 2, 3]).await;
    assert!(echoes(&mut kept).await);
}

/// A child of another test may have inherited the server's listener for a moment.
async fn refuses(number: u8, port: u16) {
    eventually("the server's port is closed", SOON, async || {
        let connected = pilothouse_net::connect_to(([127, 0, 0, number], port).into()).await;
        connected.err().ok_or("it still accepts connections")
    })
    .await;
}
