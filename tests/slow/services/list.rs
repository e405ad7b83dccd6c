//! A service never becomes empty (P13), and the cluster knows which list each data plane uses.

use serde_json::json;

use super::{applied, cli, on_router, published, reconfigure, router_shows, serving, without_services};
use support::{SOON, eventually, expect, http};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_address_stays_until_the_service_is_retired() {
    let mut fleet = serving(2, 9).await;
    fleet.router("edge");
    cli(&fleet, "cluster members").await.is(0, "api=127.0.0.2:9");
    reconfigure(&mut fleet, 0, without_services).await;
    published(&fleet, 1).await;
    eventually("the change is in the audit trail", SOON, || async {
        let trail = cli(&fleet, "events --audit").await.out;
        expect(trail.contains("set the services of controller 1 to []"), || {
            trail.clone()
        })
    })
    .await;
    cli(&fleet, "cluster remove 2 --yes")
        .await
        .is(1, "api would lose its last address");
    reconfigure(&mut fleet, 1, without_services).await;
    eventually("the condition", SOON, || async {
        let shown = cli(&fleet, "cluster services").await;
        expect(shown.err.contains("no address would be left for api"), || {
            format!("{shown:?}")
        })
    })
    .await;
    applied(&fleet).await;
    let list = router_shows(&fleet, "controllers", |_| true).await;
    assert_eq!(
        (&list["services"]["api"][0]["address"], &list["kept_services"]),
        (&json!("127.0.0.2:9"), &json!([]))
    );

    let newer = format!("/api/v1/controllers?after={}", list["version"].as_str().unwrap());
    cli(&fleet, "cluster services retire api").await.is(2, "--yes");
    let (waited, retired) = tokio::join!(
        eventually("a newer list", SOON, || async {
            let next = http::get_json(fleet.routers[0].0, &newer).await?;
            expect(next["version"] != list["version"], || "the wait ended".into()).map(|()| next)
        }),
        cli(&fleet, "cluster services retire api --yes")
    );
    retired.is(0, "is retired");
    assert_eq!(waited["services"], json!({}));
    assert_eq!(
        http::get(fleet.routers[0].0, "/api/v1/controllers?after=x")
            .await
            .unwrap()
            .0,
        400
    );
    cli(&fleet, "cluster services").await.is(0, "retired: api");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_keeps_a_lost_service_also_over_a_restart() {
    let mut fleet = serving(2, 9).await;
    reconfigure(&mut fleet, 0, without_services).await;
    published(&fleet, 1).await;
    fleet.router("edge");
    applied(&fleet).await;
    cli(&fleet, "cluster remove 2 --yes --accept-risk strand-routers")
        .await
        .is(0, "removed");
    let before = router_shows(&fleet, "controllers", |list| {
        list["controllers"].as_array().unwrap().len() == 1
    })
    .await;
    assert_eq!(
        (&before["services"]["api"][0]["address"], &before["kept_services"]),
        (&json!("127.0.0.2:9"), &json!(["api"]))
    );
    fleet.routers[0].1.kill().await;
    on_router(&fleet, "router render builtin:hosts")
        .await
        .is(0, "127.0.0.2 api");
    fleet.routers[0].1.run();
    assert_eq!(
        router_shows(&fleet, "controllers", |_| true).await["services"],
        before["services"]
    );
    on_router(&fleet, "status")
        .await
        .is(0, "keeps using their last servers: api");
    cli(&fleet, "cluster services retire api --yes")
        .await
        .is(0, "is retired");
    router_shows(&fleet, "controllers", |list| list["services"] == json!({})).await;
    router_shows(&fleet, "conditions", |all| !all.to_string().contains("services_kept")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_output_counts_as_behind_and_blocks_a_removal() {
    let mut fleet = serving(1, 9).await;
    let broken = fleet.data("broken");
    fleet.router_with("edge", &format!("output.on_change = 'test ! -e {}'", broken.display()));
    applied(&fleet).await;
    std::fs::write(&broken, "").unwrap();
    let peer = fleet.newcomer().await;
    cli(&fleet, &format!("cluster add --peer {peer} --wait"))
        .await
        .is(0, "");
    cli(&fleet, "cluster promote 2 --wait").await.is(0, "");
    published(&fleet, 2).await;
    eventually("two sessions and the condition", SOON, || async {
        let shown = cli(&fleet, "routers show edge").await.out;
        expect(
            shown.matches("1, 2").count() == 2 && shown.contains("output.on_change"),
            || shown,
        )
    })
    .await;
    cli(&fleet, "routers list")
        .await
        .is(0, "(applied: ")
        .is(0, "output_stale");
    cli(&fleet, "routers convergence --wait 100% --timeout 10")
        .await
        .is(1, "the outputs of 1 have not");
    cli(&fleet, "check --routers").await.is(1, "output_stale");
    on_router(&fleet, "health").await.is(1, "output.on_change");
    on_router(&fleet, "health --alive").await.is(0, "alive");
    cli(&fleet, "cluster remove 1 --yes")
        .await
        .is(1, "an old list, in which controller 1 may be the only working host");
    std::fs::remove_file(broken).unwrap();
    fleet.routers[0].1.kill().await;
    fleet.routers[0].1.run();
    router_shows(&fleet, "status", |own| own["sessions"][1]["state"] == "warm").await;
    applied(&fleet).await;
    cli(&fleet, "cluster remove 1 --yes --wait-routers 100%")
        .await
        .is(0, "1 of 1");
}

#[tokio::test]
async fn stderr_of_a_hook_is_one_field_of_the_log() {
    let mut fleet = serving(1, 9).await;
    fleet.router_with("edge", r#"output.on_change = 'printf "one\nERROR \033[2J" >&2'"#);
    fleet.routers[0].1.says(r#"stderr="one\nERROR \u{1b}[2J""#).await;
}
