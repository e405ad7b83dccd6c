//! Stored services while their hosts are replaced and removed.

use super::Site;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_moves_stored_addresses_and_a_removal_keeps_them() {
    let site = Site::prepared(3).await;
    let _founders = [1, 2, 3].map(|n| site.controller(n));
    site.has_voters(&[1, 2, 3]).await;
    // The controllers' own HTTP ports stand in for an application.
    let [first, second, fourth] = [1, 2, 4].map(|n| site.host(n).replace("7601", "7604"));
    let check = "{url=https://{address}/livez,ca=config/pilothouse/tls/ca-controllers.pem,timeout_s=20}";
    site.run(&format!("cluster services set web {first} {second} --check {check}"))
        .await
        .is(0, "passes");

    let invitation = site
        .run(&format!("cluster invite {}", site.host(4)))
        .await
        .is(0, "")
        .out;
    std::fs::write(site.at("4"), invitation).unwrap();
    let _newcomer = site.controller(4);
    let replaced = site
        .run(&format!("cluster replace 1 --peer https://{} --yes", site.host(4)))
        .await;
    replaced.is(0, &format!("web: - server {first}"));
    site.shows(
        "cluster services show",
        &format!("services set web {second} {fourth} --check"),
    )
    .await;

    // Only the leader reports changed services, in the order of the lists.
    site.run("cluster transfer --to 4").await.is(0, "");
    site.run("cluster remove 2 --yes")
        .await
        .is(0, &format!("{second} on its host stays"));
    site.run(&format!("cluster services set marker {fourth}"))
        .await
        .is(0, "");
    let events = site.shows("events", "marker").await;
    assert!(!events.out.contains(&format!("loses {second}")), "{events:?}");
    site.shows("cluster services", &format!("{second}  3, 4 ")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_is_replaced_only_on_an_explicit_request() {
    let site = Site::prepared(2).await;
    let _founders = [1, 2].map(|n| site.controller(n));
    site.has_voters(&[1, 2]).await;
    let [first, second, third] = [1, 2, 3].map(|n| site.host(n).replace("7601", "7604"));
    let check = "{url=https://{address}/livez,ca=config/pilothouse/tls/ca-controllers.pem,timeout_s=20}";
    site.run(&format!("cluster services set web {first} {second} --check {check}"))
        .await
        .is(0, "passes");
    let invitation = site.run(&format!("cluster invite {}", site.host(3))).await.is(0, "");
    std::fs::write(site.at("3"), invitation.out).unwrap();
    let _newcomer = site.controller(3);
    site.has_voters(&[1, 2, 3]).await;

    let replace = format!("cluster replace 1 --peer https://{} --yes", site.host(3));
    site.run(&replace).await.is(1, "add --peer-is-voter");
    site.run("cluster services show")
        .await
        .is(0, &format!("web {first} {second} --check"));
    site.run(&format!("{replace} --peer-is-voter")).await.is(0, "");
    site.has_voters(&[2, 3]).await;
    site.shows("cluster services show", &format!("web {second} {third} --check"))
        .await;
}

#[tokio::test]
async fn service_without_a_working_server_is_called_down() {
    let (site, _founder) = Site::running().await;
    let dead = format!("cluster services set dead {} --check tcp", site.host(9));
    site.run(&format!("{dead} --dry-run")).await.is(0, "dead would be down");
    site.run(&dead).await.is(0, "the service dead is down");
    let working = format!("cluster services set peers {} --check tcp", site.host(1));
    let set = site.run(&working).await.is(0, "");
    assert!(!set.err.contains("down"), "{set:?}");
}
