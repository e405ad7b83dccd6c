//! Pages of routers, compared with a plain list of what the test has made.

use std::collections::BTreeMap;

use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::{FindRoutersRequest, RouterFilter};
use tokio::task::JoinSet;

use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::{Session, hello, register, registration};

/// The letters say whether the router is registered, connected or banned.
const FLEET: [(&str, &str); 14] = [
    ("a", "r"),
    ("a-1", "rc"),
    ("a-2", "b"),
    ("a-3", "b"),
    ("a-4", "b"),
    ("a-5", "c"),
    ("a.b", "r"),
    ("ab", "rc"),
    ("b", "c"),
    ("b-a", "r"),
    ("b-b", "b"),
    ("bz", "rc"),
    ("c-a-1", "rc"),
    ("z", "c"),
];

/// The sessions are spread over all controllers, and last as long as the result.
async fn make_fleet(cluster: &Cluster) -> JoinSet<()> {
    let mut sessions = JoinSet::new();
    for ((id, kinds), controller) in FLEET.into_iter().zip(cluster.controllers.iter().cycle()) {
        if kinds.contains('r') {
            let mut request = registration(id, 1, 1);
            request.labels = [("name".to_owned(), id.to_owned())].into();
            register(controller.router, request).await.unwrap();
        }
        if kinds.contains('c') {
            let (session, _) = Session::welcomed(controller.router, hello(id, 1)).await;
            sessions.spawn(session.keep_open());
        }
        if kinds.contains('b') {
            let router = RouterId::new(id).unwrap();
            controller.admin_client().await.ban(&router).await.unwrap();
        }
    }
    sessions
}

#[tokio::test(flavor = "multi_thread")]
async fn every_page_has_the_right_routers_with_their_sessions() {
    let cluster = Cluster::of(3).await;
    let _sessions = make_fleet(&cluster).await;
    let mut operator = cluster.controllers[0].admin_client().await;
    let filters = [
        ("", ""),
        ("a", ""),
        ("a-", "a-"),
        ("b", "b"),
        ("b", "a"),
        ("d", ""),
        ("", "a-1"),
    ];
    for (prefix, part) in filters {
        for after in ["", "a", "a-0", "a-2", "ab", "b", "z"] {
            for limit in [1, 2, 4, 500] {
                let asked = FindRoutersRequest {
                    filter: Some(RouterFilter {
                        id_prefix: prefix.into(),
                        id_contains: part.into(),
                        ..RouterFilter::default()
                    }),
                    after: after.into(),
                    limit,
                };
                // On a busy machine a controller may respond too late, and the page then says so.
                let page = eventually("a page with the sessions of all controllers", async || {
                    let page = operator.find_routers(asked.clone()).await.unwrap();
                    page.unreachable.is_empty().then_some(page)
                })
                .await;
                let mut found = Vec::new();
                for router in &page.routers {
                    let labels = router.registered.then(|| ("name".to_owned(), router.id.clone()));
                    assert_eq!(router.labels, BTreeMap::from_iter(labels));
                    let is = [router.registered, !router.controllers.is_empty(), router.banned];
                    found.push((router.id.as_str(), is));
                }
                let matching = FLEET
                    .into_iter()
                    .filter(|(id, _)| *id > after && id.starts_with(prefix) && id.contains(part));
                let mut expected = matching.map(|(id, kinds)| (id, ['r', 'c', 'b'].map(|kind| kinds.contains(kind))));
                let on_page = Vec::from_iter(expected.by_ref().take(limit as usize));
                assert_eq!((found, page.more), (on_page, expected.next().is_some()), "{asked:?}");
            }
        }
    }
}
