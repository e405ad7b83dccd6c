//! Drains and replacements of hosts whose applications have clients.

use std::path::Path;

use super::checks::{Faults, router_has, shows};
use super::forwarder::forward;
use super::{applied, cli, published, quiet_raft, serving};
use support::application::{answering, application, connected_to, echoes, is_reset, until_answering};
use support::fleet::Fleet;
use support::ports::free_port;
use support::process::binary;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_waits_until_the_new_application_works() {
    let (at, faults) = (free_port(), Faults::of(&[4]));
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let mut fleet = faults.cluster(at, "").await;
    let port = forward(&mut fleet, "", "").await;
    router_has(&fleet, 3, "passing").await;
    let mut download = connected_to(1, port).await;

    let replace = format!("cluster replace 1 --peer {} --yes", fleet.newcomer().await);
    let impatient = format!("{replace} --timeout 8s");
    cli(&fleet, &impatient).await.is(1, "does not accept connections");
    let _new = application(4, at);
    cli(&fleet, &impatient).await.is(1, "does not pass its check");
    assert_eq!(answering(port).await, [1, 2, 3]);

    faults.set(&[]);
    let client = async {
        until_answering(port, &[2, 3, 4]).await;
        shows(&fleet, "connections", [1, 0, 0, 0].into()).await;
        assert!(echoes(&mut download).await, "the old host stays while it has a client");
        drop(download);
    };
    let patient = format!("{replace} --grace 10m");
    // A failed command is reported at once. Otherwise the client would fail first, and hide the reason.
    let operator = async { cli(&fleet, &patient).await.is(0, "") };
    tokio::join!(operator, client);
    published(&fleet, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_waits_neither_beyond_its_grace_nor_for_a_dead_host() {
    let at = free_port();
    let _applications = [1, 2, 4, 5].map(|number| application(number, at));
    let dying = application(3, at);
    let mut fleet = serving(3, at).await;
    let port = forward(&mut fleet, "", "").await;
    let mut watch = connected_to(1, port).await;
    shows(&fleet, "connections", [1, 0, 0].into()).await;
    let replace = format!("cluster replace 1 --peer {} --yes --grace 1s", fleet.newcomer().await);
    let replaced = cli(&fleet, &replace).await.is(0, "the grace is over; cutting");
    assert!(replaced.err.contains("cutting 1 connection"), "{replaced:?}");
    assert!(is_reset(&mut watch).await);

    let _left = connected_to(3, port).await;
    drop(dying);
    fleet.controllers[2].1.kill().await;
    let replace = format!("cluster replace 3 --peer {} --yes --grace 10m", fleet.newcomer().await);
    cli(&fleet, &replace).await.is(0, "");
    until_answering(port, &[2, 4, 5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_working_address_stays_and_a_mistyped_service_blocks_nothing() {
    let at = free_port();
    let _only = application(2, at);
    let mut fleet = serving(3, at).await;
    let port = forward(&mut fleet, "", "").await;
    let mistyped = format!("output.forward = [{{ service = 'apj', listen = '{}' }}]", free_port());
    fleet.router_with("mistyped", &mistyped);
    fleet.routers_are_current().await;
    for line in ["cluster drain 2 --yes", "cluster remove 2 --yes"] {
        cli(&fleet, line).await.is(1, "does not accept connections");
    }

    let _other = application(1, at);
    until_answering(port, &[1, 2]).await;
    let _open = connected_to(2, port).await;
    shows(&fleet, "connections", [0, 1, 0].into()).await;
    let drained = cli(&fleet, "cluster drain 2 --yes").await.is(0, "still open");
    assert!(drained.out.contains("1 connection "), "{drained:?}");
    shows(&fleet, "connections", [0, 1, 0].into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applications_on_other_hosts_are_checked_and_outlive_drains_and_replacements() {
    let (at, faults) = (free_port(), Faults::of(&[]));
    let _applications = [8, 9].map(|number| application(number, at));
    let services = format!("[services]\napi = ['127.0.0.8:{at}', '127.0.0.9:{at}']\n");
    let tables = format!("{}{}{services}", quiet_raft(), faults.table(", on_failure = 'reset'"));
    let mut fleet = Fleet::found_by(Path::new(binary()), &tables, 3).await;
    published(&fleet, 6).await;
    let port = forward(&mut fleet, "", "").await;
    let mut watch = connected_to(8, port).await;
    let table = cli(&fleet, "cluster services").await.out;
    assert_eq!(table.matches("127.0.0.8").count(), 1, "{table}");

    cli(&fleet, "cluster drain 1 --yes").await.is(0, "");
    let replace = format!("cluster replace 1 --peer {} --yes --grace 10m", fleet.newcomer().await);
    cli(&fleet, &replace).await.is(0, "");
    applied(&fleet).await;
    assert!(echoes(&mut watch).await);
    assert_eq!(answering(port).await, [8, 9]);

    faults.set(&[8]);
    assert!(is_reset(&mut watch).await);
    assert_eq!(answering(port).await, [9]);
}
