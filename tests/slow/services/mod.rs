//! Services from the controllers' configurations to the data plane, with real processes.

mod changes;
mod changing_hosts;
mod check_settings;
mod checks;
mod definitions;
pub(crate) mod forwarder;
mod list;
mod majority;
mod templates;

use std::path::Path;

use serde_json::Value;

use support::fleet::{Answer, Fleet, run};
use support::process::binary;
use support::{SOON, STEADY, eventually, expect, http};

/// The table `[raft]` with the usual election timeouts and fewer heartbeats. These tests mostly wait for health checks,
/// and meanwhile the heartbeats of thirty unoptimized controllers would use up a small machine.
fn quiet_raft() -> String {
    format!(
        "[raft]\nheartbeat_ms = 500\nelection_min_ms = {}\nelection_max_ms = {}\n",
        STEADY.election_min_ms, STEADY.election_max_ms
    )
}

/// A cluster in which controller N has the service `api` at 127.0.0.N.
async fn serving(controllers: usize, port: u16) -> Fleet {
    let tables = format!("{}[services]\napi = ['127.0.0.{{n}}:{port}']\n", quiet_raft());
    let fleet = Fleet::found_by(Path::new(binary()), &tables, controllers).await;
    published(&fleet, controllers).await;
    fleet
}

/// Waits until the service has this many addresses.
pub(crate) async fn published(fleet: &Fleet, addresses: usize) {
    eventually("the addresses of the service", SOON, || async {
        let shown = cli(fleet, "cluster services -o json").await;
        let count = serde_json::from_str::<Value>(&shown.out)
            .ok()
            .map(|all| all["services"]["api"].as_array().map_or(0, Vec::len));
        expect(count == Some(addresses), || format!("{shown:?}"))
    })
    .await;
}

pub(crate) async fn cli(fleet: &Fleet, line: &str) -> Answer {
    fleet.cli(&line.split(' ').collect::<Vec<_>>()).await
}

/// Runs a command with the configuration of the first router.
pub(crate) async fn on_router(fleet: &Fleet, line: &str) -> Answer {
    let config = fleet.routers[0].1.config.to_str().unwrap();
    run(&line.split(' ').chain(["--config", config]).collect::<Vec<_>>(), &[]).await
}

/// Waits until a response of the first router's API meets a condition.
pub(crate) async fn router_shows(fleet: &Fleet, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    eventually(path, SOON, || async {
        let shown = http::get_json(fleet.routers[0].0, &format!("/api/v1/{path}")).await?;
        expect(wanted(&shown), || shown.to_string()).map(|()| shown)
    })
    .await
}

/// Waits until all routers are connected and have applied the committed list.
async fn applied(fleet: &Fleet) {
    fleet.routers_are_current().await;
    cli(fleet, "routers convergence --wait 100%").await.is(0, "");
}

/// Restarts a controller with a changed configuration.
async fn reconfigure(fleet: &mut Fleet, controller: usize, change: impl FnOnce(&str) -> String) {
    let unit = &mut fleet.controllers[controller].1;
    unit.kill().await;
    std::fs::write(&unit.config, change(&std::fs::read_to_string(&unit.config).unwrap())).unwrap();
    unit.run();
    fleet.settled(fleet.controllers.len()).await;
}

fn without_services(config: &str) -> String {
    config.split_once("[services]").unwrap().0.to_owned()
}
