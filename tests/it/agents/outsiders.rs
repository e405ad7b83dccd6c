//! Outsiders are controllers that the held list does not name or lists as retired: what the router accepts from them,
//! and when it leaves them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::retry::Backoff;
use pilothouse_ops::events::Event;
use pilothouse_proto::router::ControllerHeartbeat;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_router::config::RouterConfig;
use pilothouse_router::list_store;
use pilothouse_router::status::SessionState;
use pilothouse_router::{Agent, AgentParts, ConnectError, Connected, Connector, TcpConnector, Timing};
use tokio::net::TcpListener;

use super::scripted::{CLUSTER, Controller, Manner, offer, offer_that_retires};
use super::{TIMING, agent, becomes, config, holds, open, parts};
use support::{SOON, eventually, expect};

/// Connects over plain text and reports that every controller presented the certificate of this id.
struct Certified(u64);

impl Connector for Certified {
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let principal = format!("spiffe://test.example/controller/{}", self.0).parse().unwrap();
        Box::pin(async move {
            let connected = TcpConnector::default().connect(endpoint, within).await?;
            Ok(Connected {
                principal: Some(principal),
                ..connected
            })
        })
    }
}

/// Makes a router adopt version 1.5, which names these controllers, and stops it.
async fn prepare_held_list(dir: &Path, members: &[(u64, &Endpoint)], retired: &[u64]) {
    let first = Controller::start(9, Manner::Proper).await;
    first.offers(offer_that_retires(1, CLUSTER, 5, members, retired));
    let before = agent(dir, &[&first.endpoint], 1).await;
    becomes(&before, "it holds its first list", |status| holds(status, "1.5")).await;
    before.stop().await;
}

#[tokio::test]
async fn rejects_an_outsiders_list_while_a_member_may_answer() {
    for member in [Manner::Proper, Manner::Mute] {
        let dir = tempfile::tempdir().unwrap();
        let inside = Controller::start(1, member).await;
        let outside = Controller::start(9, Manner::Proper).await;
        outside.offers(offer(1, CLUSTER, 5, &[(1, &inside.endpoint)]));
        let before = agent(dir.path(), &[&outside.endpoint], 1).await;
        becomes(&before, "it holds its first list", |status| holds(status, "1.5")).await;
        before.stop().await;

        // The router waits for a mute member during the whole test, because it may still answer.
        let parts = AgentParts {
            timing: Timing {
                welcome: SOON * 2,
                ..TIMING
            },
            ..parts()
        };
        let agent = Agent::start(config(dir.path(), &[&outside.endpoint], 2), parts)
            .await
            .unwrap();
        becomes(
            &agent,
            "one session is with the outsider, the other is open or being opened",
            |status| open(status).contains(&9) && status.sessions.len() == 2,
        )
        .await;
        outside.offers(offer(2, CLUSTER, 8, &[(9, &outside.endpoint)]));
        assert_eq!(outside.hears_nack(2).await.reason, "outsider", "{member:?}");
        assert!(holds(&agent.status().borrow(), "1.5"), "{member:?}");
    }
}

#[tokio::test]
async fn leaves_an_outsider_for_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let inside = Controller::start(1, Manner::Proper).await;
    let outside = Controller::start(9, Manner::Proper).await;
    outside.offers(offer(1, CLUSTER, 5, &[(1, &inside.endpoint)]));
    let agent = agent(dir.path(), &[&outside.endpoint], 1).await;
    becomes(&agent, "it moves to the member", |status| {
        holds(status, "1.5") && open(status) == [1]
    })
    .await;
}

/// Three controllers, and a router with a list of them and a session on each.
async fn connected_to_three(dir: &std::path::Path) -> ([Controller; 3], Agent) {
    let three = [
        Controller::start(1, Manner::Proper).await,
        Controller::start(2, Manner::Proper).await,
        Controller::start(3, Manner::Proper).await,
    ];
    let all = [
        (1, &three[0].endpoint),
        (2, &three[1].endpoint),
        (3, &three[2].endpoint),
    ];
    three[1].offers(offer(1, CLUSTER, 5, &all));
    let agent = agent(dir, &[&three[1].endpoint], 3).await;
    becomes(&agent, "it is connected to all", |status| {
        holds(status, "1.5") && open(status).len() == 3
    })
    .await;
    (three, agent)
}

#[tokio::test]
async fn never_returns_to_a_retired_controller() {
    let dir = tempfile::tempdir().unwrap();
    let ([removed, stays, other], agent) = connected_to_three(dir.path()).await;
    let left = [(2, &stays.endpoint), (3, &other.endpoint)];
    stays.offers(offer_that_retires(2, CLUSTER, 6, &left, &[1]));
    becomes(&agent, "it leaves the removed one", |status| {
        holds(status, "1.6") && open(status).len() == 2
    })
    .await;
    agent.stop().await;
    drop((stays, other));

    let (dials, registrations) = (removed.dials(), removed.registrations());
    let agent = super::agent(dir.path(), &[&removed.endpoint], 1).await;
    becomes(&agent, "it tries the seed several times", |_| {
        removed.dials() >= dials + 3
    })
    .await;
    let events = agent.events().kept();
    let on_it = |event: &Event| matches!(event, Event::FellBack { .. } | Event::RunningOnSeeds { .. });
    assert!(
        !events.iter().any(|one| on_it(&one.event)),
        "it has no session: {events:?}"
    );
    assert_eq!(removed.registrations(), registrations);
}

/// One controller offers a well-formed list that retires all others and names only a dead controller.
#[tokio::test]
async fn list_that_removes_all_controllers_strands_no_router() {
    let dir = tempfile::tempdir().unwrap();
    let ([liar, good, _other], agent) = connected_to_three(dir.path()).await;
    let dead = "http://127.0.0.1:1".parse().unwrap();
    liar.offers(offer_that_retires(2, CLUSTER, 6, &[(77, &dead)], &[1, 2, 3]));
    assert_eq!(liar.hears_nack(2).await.reason, "retires_offerer");
    liar.offers(offer_that_retires(3, CLUSTER, 6, &[(77, &dead)], &[2, 3]));
    becomes(&agent, "it adopts the list", |status| holds(status, "1.6")).await;
    // While the router dials the dead controller for the first time, that controller may still answer.
    eventually(
        "it adopts a better list from a controller that the first one removed",
        SOON,
        || async {
            good.says_once(Kind::Update(offer(
                4,
                CLUSTER,
                7,
                &[(1, &liar.endpoint), (2, &good.endpoint)],
            )));
            let status = agent.status().borrow().clone();
            expect(holds(&status, "1.7"), || format!("{status:?}"))
        },
    )
    .await;
}

/// A member of the held list whose port is open but does not respond yet.
async fn awaited_member(dir: &Path) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    prepare_held_list(dir, &[(1, &endpoint)], &[]).await;
    listener
}

/// Waits until the router has settled for a session without the controller at `awaited`, whose connections are closed
/// meanwhile. A heartbeat would not show that, because the router sends one while it still waits for a better controller.
async fn settles_without(awaited: &TcpListener, agent: &Agent) {
    let closes_connections = async { while awaited.accept().await.is_ok() {} };
    let settles = becomes(agent, "it has a session", |status| {
        let mut sessions = status.sessions.iter();
        sessions.any(|session| session.state != SessionState::Connecting)
    });
    tokio::select! {
        () = closes_connections => panic!("the port accepts no connection"),
        () = settles => {}
    }
}

fn is_heartbeat(heard: &FromRouter) -> Option<()> {
    matches!(heard, FromRouter::Heartbeat(_)).then_some(())
}

#[tokio::test]
async fn leaves_an_anonymous_controller_for_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let listener = awaited_member(dir.path()).await;
    let old = Controller::start(0, Manner::Old).await;
    let agent = agent(dir.path(), &[&old.endpoint], 1).await;
    settles_without(&listener, &agent).await;
    let _member = Controller::start_at(listener, 1, Manner::Proper);
    // A router that stays gets there too, but only after about 20 s, which is within the usual deadline.
    let moved = becomes(&agent, "it moves to the member", |status| open(status) == [1]);
    tokio::time::timeout(Duration::from_secs(12), moved)
        .await
        .expect("it searches at once");
}

#[tokio::test]
async fn finds_an_unlisted_member_while_outsiders_hold_all_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let old = [
        Controller::start(0, Manner::Old).await,
        Controller::start(0, Manner::Old).await,
    ];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seed: Endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let parts = AgentParts {
        timing: Timing {
            second_opinion: Duration::from_secs(10),
            ..TIMING
        },
        ..parts()
    };
    let agent = Agent::start(
        config(dir.path(), &[&old[0].endpoint, &old[1].endpoint, &seed], 2),
        parts,
    )
    .await
    .unwrap();
    for old in &old {
        old.hears("a heartbeat", is_heartbeat).await;
    }
    let member = Controller::start_at(listener, 1, Manner::Proper);
    member.offers(offer(1, CLUSTER, 5, &[(1, &seed)]));
    // Without second opinions it takes about 20 s, which is within the usual deadline.
    let found = becomes(&agent, "it gets a list", |status| holds(status, "1.5"));
    tokio::time::timeout(Duration::from_secs(12), found)
        .await
        .expect("it asks its other seed");
}

#[tokio::test]
async fn dials_a_seed_again_that_leads_to_no_leader() {
    let dir = tempfile::tempdir().unwrap();
    let _unreachable = awaited_member(dir.path()).await;
    let leftover = Controller::start(9, Manner::Proper).await;
    leftover.loses_its_leader(0);
    let parts = AgentParts {
        timing: Timing {
            redial_seed: Duration::from_millis(200),
            ..TIMING
        },
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&leftover.endpoint], 1), parts)
        .await
        .unwrap();
    becomes(&agent, "it dials the seed again and again", |_| leftover.dials() >= 3).await;
}

#[tokio::test]
async fn leaves_an_outsider_for_a_member_when_neither_has_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let listener = awaited_member(dir.path()).await;
    let outside = Controller::start(9, Manner::Proper).await;
    outside.loses_its_leader(0);
    let agent = agent(dir.path(), &[&outside.endpoint], 1).await;
    settles_without(&listener, &agent).await;
    let member = Controller::start_at(listener, 1, Manner::Proper);
    member.loses_its_leader(0);
    becomes(&agent, "it moves to the member", |status| open(status) == [1]).await;
}

#[tokio::test]
async fn outsider_cannot_delay_the_search_for_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let listener = awaited_member(dir.path()).await;
    let outside = Controller::start(9, Manner::Proper).await;
    // The longest random pause: many heartbeats fit into it.
    let pause = Duration::from_millis(400);
    let timing = Timing {
        improve: Backoff {
            base: pause,
            cap: pause,
        },
        ..TIMING
    };
    let parts = AgentParts {
        timing,
        random: Arc::new(|| u32::MAX),
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&outside.endpoint], 1), parts)
        .await
        .unwrap();
    settles_without(&listener, &agent).await;
    let _member = Controller::start_at(listener, 1, Manner::Proper);
    // This has its own pace, because the pauses of `eventually` grow until the router's pause fits into them.
    let wavers = async {
        for leader_contact_age_ms in [u64::MAX, 0].into_iter().cycle() {
            outside.says_once(Kind::Heartbeat(ControllerHeartbeat {
                leader_contact_age_ms,
                ..Default::default()
            }));
            tokio::time::sleep(pause / 20).await;
        }
    };
    let what = "it moves to the member, whatever the outsider reports about its leader";
    tokio::select! {
        () = wavers => unreachable!("the cycle has no end"),
        () = becomes(&agent, what, |status| open(status) == [1]) => {}
    }
}

#[tokio::test]
async fn retired_controller_cannot_hide_behind_protocol_1_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let (first, member) = (
        Controller::start(9, Manner::Proper).await,
        Controller::start(2, Manner::Proper).await,
    );
    first.offers(offer_that_retires(1, CLUSTER, 5, &[(2, &member.endpoint)], &[1]));
    let before = agent(dir.path(), &[&first.endpoint], 1).await;
    eventually("a member vouches for the list that removes 1", SOON, || async {
        let retired = list_store::inspect(dir.path())
            .map_err(|error| error.to_string())?
            .retired;
        expect(retired.iter().map(|id| id.get()).eq([1]), || format!("{retired:?}"))
    })
    .await;
    before.stop().await;
    drop((first, member));

    let retired = Controller::start(0, Manner::Old).await;
    let parts = AgentParts {
        connector: Some(Arc::new(Certified(1))),
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&retired.endpoint], 1), parts)
        .await
        .unwrap();
    becomes(&agent, "it tries the seed several times", |_| retired.dials() >= 3).await;
    assert_eq!(
        retired.count(|heard| is_heartbeat(heard).is_some()),
        0,
        "it has no session"
    );
}

#[tokio::test]
async fn accepts_an_outsiders_list_when_members_have_no_leader() {
    let dir = tempfile::tempdir().unwrap();
    let member = Controller::start(1, Manner::Proper).await;
    prepare_held_list(dir.path(), &[(1, &member.endpoint)], &[]).await;

    let outside = Controller::start(9, Manner::Proper).await;
    let agent = agent(dir.path(), &[&outside.endpoint], 2).await;
    becomes(&agent, "it is connected to both", |status| open(status).len() == 2).await;
    let newer = |nonce| Kind::Update(offer(nonce, CLUSTER, 8, &[(9, &outside.endpoint)]));
    outside.says_once(newer(2));
    assert_eq!(outside.hears_nack(2).await.reason, "outsider");
    member.loses_its_leader(0);
    eventually("it adopts the outsider's list", SOON, || async {
        outside.says_once(newer(3));
        let status = agent.status().borrow().clone();
        expect(holds(&status, "1.8"), || format!("{status:?}"))
    })
    .await;
}

/// A router that never held a list, and whose configuration names another cluster than [`CLUSTER`].
async fn agent_of_another_cluster(dir: &Path, seeds: &[&Endpoint]) -> Agent {
    let config = RouterConfig {
        cluster: Some(ClusterId::from_u128(8)),
        ..config(dir, seeds, 1)
    };
    Agent::start(config, parts()).await.unwrap()
}

#[tokio::test]
async fn first_list_must_be_of_the_configured_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let other = Controller::start(1, Manner::Proper).await;
    other.offers(offer(1, CLUSTER, 5, &[(1, &other.endpoint)]));
    let agent = agent_of_another_cluster(dir.path(), &[&other.endpoint]).await;
    assert_eq!(other.hears_nack(1).await.reason, "foreign_cluster");
    assert!(agent.status().borrow().held.is_none());
}

#[tokio::test]
async fn leaves_a_silent_controller_of_another_cluster_before_its_first_list() {
    let dir = tempfile::tempdir().unwrap();
    let other = Controller::start(1, Manner::Proper).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let late = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let _agent = agent_of_another_cluster(dir.path(), &[&other.endpoint, &late]).await;
    other.hears("a heartbeat", is_heartbeat).await;
    let late = Controller::start_at(listener, 0, Manner::Old);
    late.hears("a heartbeat", is_heartbeat).await;
}
