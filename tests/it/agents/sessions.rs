//! Sessions: two at a time on different controllers, make before break, fallbacks to seeds.

use std::time::{Duration, Instant};

use pilothouse_domain::retry::Backoff;
use pilothouse_ops::events::Event;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, Goodbye};
use pilothouse_router::config::{OutputFile, RouterConfig, RouterFile};
use pilothouse_router::{Agent, AgentParts, Timing};

use super::scripted::{CLUSTER, Controller, Manner, offer};
use super::{TIMING, agent, becomes, config, holds, open, parts};
use support::{SOON, eventually, expect};

/// Two controllers that offer the list of both.
pub(super) async fn pair() -> [Controller; 2] {
    let pair = [
        Controller::start(1, Manner::Proper).await,
        Controller::start(2, Manner::Proper).await,
    ];
    let list = offer(1, CLUSTER, 5, &[(1, &pair[0].endpoint), (2, &pair[1].endpoint)]);
    for controller in &pair {
        controller.offers(list.clone());
    }
    pair
}

#[tokio::test]
async fn opens_two_sessions_on_different_controllers_from_one_seed() {
    let dir = tempfile::tempdir().unwrap();
    let [first, _second] = pair().await;
    let agent = agent(dir.path(), &[&first.endpoint], 2).await;
    becomes(&agent, "it is connected to both", |status| {
        let mut open = open(status);
        open.sort_unstable();
        open == [1, 2]
    })
    .await;
}

#[tokio::test]
async fn leaves_a_draining_controller_after_the_next_session_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = pair().await;
    let agent = agent(dir.path(), &[&first.endpoint], 1).await;
    becomes(&agent, "it is connected to the seed", |status| {
        open(status) == [1] && holds(status, "1.5")
    })
    .await;
    let mut status = agent.status();
    let goodbye = Goodbye {
        reason: "draining".into(),
        ..Goodbye::default()
    };
    first.says_once(Kind::Goodbye(goodbye));
    first.closes();
    let moved = tokio::time::timeout(SOON, async {
        loop {
            status.changed().await.unwrap();
            let open = open(&status.borrow_and_update());
            assert!(!open.is_empty(), "there was a moment without a session");
            if open == [2] {
                return;
            }
        }
    });
    moved.await.unwrap();
    second
        .hears("heartbeats", |heard| {
            matches!(heard, FromRouter::Heartbeat(_)).then_some(())
        })
        .await;
}

#[tokio::test]
async fn reconnects_to_the_only_controller_after_it_drained() {
    let dir = tempfile::tempdir().unwrap();
    let only = Controller::start(1, Manner::Proper).await;
    only.offers(offer(1, CLUSTER, 5, &[(1, &only.endpoint)]));
    let agent = agent(dir.path(), &[&only.endpoint], 1).await;
    becomes(&agent, "it is connected", |status| {
        open(status) == [1] && holds(status, "1.5")
    })
    .await;
    only.says_once(Kind::Goodbye(Goodbye {
        reason: "draining".into(),
        ..Goodbye::default()
    }));
    only.closes();
    becomes(&agent, "it is connected again", |status| {
        open(status) == [1] && only.dials() > 1
    })
    .await;
}

#[tokio::test]
async fn superseded_router_waits_long_before_it_reconnects() {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    controller.offers(offer(1, CLUSTER, 5, &[(1, &controller.endpoint)]));
    // The shortest pause is a quarter of this: two orders of magnitude more than that of an ordinary retry.
    let superseded = Backoff {
        base: Duration::from_secs(4),
        cap: Duration::from_secs(8),
    };
    let parts = AgentParts {
        timing: Timing { superseded, ..TIMING },
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&controller.endpoint], 1), parts)
        .await
        .unwrap();
    becomes(&agent, "it holds the list", |status| {
        open(status) == [1] && holds(status, "1.5")
    })
    .await;
    let said = Instant::now();
    controller.says_once(Kind::Goodbye(Goodbye {
        reason: "superseded".into(),
        ..Goodbye::default()
    }));
    becomes(&agent, "it comes back", |_| controller.dials() > 1).await;
    assert!(said.elapsed() >= superseded.base / 4, "after {:?}", said.elapsed());
    let events = agent.events().kept();
    assert!(
        events
            .iter()
            .any(|one| matches!(one.event, Event::SessionSuperseded { .. })),
        "{events:?}"
    );
}

/// A controller ends the older session before it welcomes the newer one. The mute seed stands for its second name.
#[tokio::test]
async fn router_that_supersedes_its_own_session_reports_no_clone() {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    controller.offers(offer(1, CLUSTER, 5, &[(1, &controller.endpoint)]));
    let alias = Controller::start(1, Manner::Mute).await;
    let parts = AgentParts {
        timing: Timing {
            welcome: SOON * 2,
            ..TIMING
        },
        ..parts()
    };
    let seeds = [&controller.endpoint, &alias.endpoint];
    let agent = Agent::start(config(dir.path(), &seeds, 1), parts).await.unwrap();
    becomes(&agent, "it holds the list", |status| holds(status, "1.5")).await;

    controller.loses_its_leader(0);
    becomes(&agent, "it looks for a controller with a leader", |status| {
        let dials_alias = status.sessions.iter().any(|session| session.endpoint == alias.endpoint);
        dials_alias && open(status) == [1]
    })
    .await;
    let dials = controller.dials();
    controller.says_once(Kind::Goodbye(Goodbye {
        reason: "superseded".into(),
        ..Goodbye::default()
    }));
    becomes(&agent, "it comes back", |_| controller.dials() > dials).await;

    let mut alarms = agent.events().kept();
    alarms.retain(|one| matches!(one.event, Event::SessionSuperseded { .. } | Event::RouterTwice { .. }));
    assert!(alarms.is_empty(), "{alarms:?}");
}

#[tokio::test]
async fn falls_back_to_a_seed_when_all_listed_controllers_are_dead() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = pair().await;
    let before = agent(dir.path(), &[&first.endpoint], 1).await;
    becomes(&before, "it holds the list", |status| holds(status, "1.5")).await;
    before.stop().await;
    drop((first, second));

    let newcomer = Controller::start(9, Manner::Proper).await;
    newcomer.offers(offer(1, CLUSTER, 8, &[(9, &newcomer.endpoint)]));
    let agent = agent(dir.path(), &[&newcomer.endpoint], 1).await;
    assert!(
        holds(&agent.status().borrow(), "1.5"),
        "the saved list is in use from the first moment"
    );
    becomes(&agent, "it adopts the newer list", |status| {
        holds(status, "1.8") && open(status) == [9]
    })
    .await;
    let events = agent.events().kept();
    assert!(
        events
            .iter()
            .any(|one| matches!(&one.event, Event::RunningOnSeeds { first: false, .. })),
        "{events:?}"
    );
}

/// The members accept connections and never respond during the test.
#[tokio::test]
async fn dials_a_seed_while_the_listed_controllers_hang() {
    let dir = tempfile::tempdir().unwrap();
    let seed = Controller::start(9, Manner::Proper).await;
    let mut members = Vec::new();
    for id in 1..=4 {
        members.push(Controller::start(id, Manner::Mute).await);
    }
    let list: Vec<_> = members.iter().map(|member| (member.id, &member.endpoint)).collect();
    seed.offers(offer(1, CLUSTER, 5, &list));
    let before = agent(dir.path(), &[&seed.endpoint], 1).await;
    becomes(&before, "it holds the list", |status| holds(status, "1.5")).await;
    before.stop().await;

    let dials = seed.dials();
    let parts = AgentParts {
        timing: Timing {
            welcome: SOON * 2,
            ..TIMING
        },
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&seed.endpoint], 1), parts)
        .await
        .unwrap();
    becomes(&agent, "the seed is dialed", |_| seed.dials() > dials).await;
}

#[tokio::test]
async fn reports_an_outage_until_a_controller_responds() {
    let dir = tempfile::tempdir().unwrap();
    // The port accepts connections, but nothing responds.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seed = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let after = Duration::from_millis(300);
    let config = RouterConfig {
        no_controller_after: after,
        ..config(dir.path(), &[&seed], 1)
    };
    let agent = Agent::start(config, parts()).await.unwrap();
    let alone = || {
        agent
            .events()
            .active_conditions()
            .iter()
            .any(|one| one.event.code() == "no_controller_reachable")
    };
    eventually("it reports that no controller is reachable", SOON, || async {
        expect(alone(), || format!("{:?}", agent.events().kept()))
    })
    .await;

    let controller = Controller::start_at(listener, 1, Manner::Proper);
    controller.offers(offer(1, CLUSTER, 5, &[(1, &controller.endpoint)]));
    becomes(&agent, "it holds the list", |status| {
        holds(status, "1.5") && open(status) == [1]
    })
    .await;
    eventually("it ends", SOON, || async {
        expect(!alone(), || format!("{:?}", agent.events().kept()))
    })
    .await;
}

#[tokio::test]
async fn outputs_follow_the_list_and_are_retried_after_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    controller.offers(offer(1, CLUSTER, 5, &[(1, &controller.endpoint)]));
    let (json_file, seen) = (dir.path().join("out/controllers.json"), dir.path().join("seen"));
    let file = RouterFile {
        id: Some("edge-1".into()),
        data_dir: Some(dir.path().join("data")),
        seeds: vec![controller.endpoint.to_string()],
        sessions: Some(1),
        tls: pilothouse_tls::TlsFile::plain(),
        output: OutputFile {
            json_file: Some(json_file.clone()),
            on_change: Some(format!("echo $CONTROLLER_LIST_VERSION >> {}", seen.display())),
            ..Default::default()
        },
        ..RouterFile::default()
    };
    let agent = Agent::start(file.validate().unwrap(), parts()).await.unwrap();
    becomes(&agent, "it holds the list", |status| holds(status, "1.5")).await;
    assert!(!json_file.exists(), "its directory is not there yet");
    let is_stale = || {
        agent
            .events()
            .active_conditions()
            .iter()
            .any(|one| one.event.code() == "output_stale")
    };
    eventually("the output is reported", SOON, || async {
        expect(is_stale(), String::new)
    })
    .await;
    std::fs::create_dir(dir.path().join("out")).unwrap();
    let written = async |version: &str| {
        eventually("the outputs follow", SOON, || async {
            let json = std::fs::read_to_string(&json_file).map_err(|error| error.to_string())?;
            let commands = std::fs::read_to_string(&seen).map_err(|error| error.to_string())?;
            let json: serde_json::Value = serde_json::from_str(&json).expect("the file is always complete");
            expect(
                json["version"] == version && commands.lines().last() == Some(version),
                || format!("{json} {commands}"),
            )
        })
        .await;
    };
    written("1.5").await;
    controller.offers(offer(2, CLUSTER, 6, &[(1, &controller.endpoint)]));
    written("1.6").await;
    assert!(!is_stale());
}

#[tokio::test]
async fn controller_can_slow_down_heartbeats_within_a_session() {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    controller.offers(offer(1, CLUSTER, 5, &[(1, &controller.endpoint)]));
    let timing = Timing {
        heartbeat: (TIMING.heartbeat.0, Duration::from_secs(1)),
        ..TIMING
    };
    let config = config(dir.path(), &[&controller.endpoint], 1);
    let agent = Agent::start(config, AgentParts { timing, ..parts() }).await.unwrap();
    becomes(&agent, "it is connected", |status| {
        holds(status, "1.5") && open(status) == [1]
    })
    .await;
    let beats = || controller.count(|message| matches!(message, FromRouter::Heartbeat(_)));
    controller.says(Kind::Heartbeat(ControllerHeartbeat {
        heartbeat_ms: 1_000,
        ..Default::default()
    }));
    let (began, before) = (Instant::now(), beats());
    // One heartbeat may have been in flight.
    becomes(&agent, "it sends three heartbeats", |_| beats() >= before + 3).await;
    assert!(began.elapsed() >= Duration::from_millis(1_500), "{:?}", began.elapsed());
}

#[tokio::test]
async fn single_controller_cannot_withhold_newer_lists() {
    let dir = tempfile::tempdir().unwrap();
    let [withholds, other] = pair().await;
    let timing = Timing {
        second_opinion: Duration::from_millis(200),
        ..TIMING
    };
    let config = config(dir.path(), &[&withholds.endpoint], 1);
    let agent = Agent::start(config, AgentParts { timing, ..parts() }).await.unwrap();
    becomes(&agent, "it is connected to one of them", |status| {
        holds(status, "1.5") && open(status) == [1]
    })
    .await;
    other.offers(offer(2, CLUSTER, 9, &[(1, &withholds.endpoint), (2, &other.endpoint)]));
    becomes(&agent, "it adopts the newer list", |status| holds(status, "1.9")).await;
    becomes(&agent, "it stays on the same controller", |status| open(status) == [1]).await;
}

#[tokio::test]
async fn new_list_does_not_cut_the_reconnect_spread_short() {
    let dir = tempfile::tempdir().unwrap();
    let [lost, other] = pair().await;
    let timing = Timing {
        stable: Duration::ZERO,
        ..TIMING
    };
    let parts = AgentParts {
        timing,
        random: std::sync::Arc::new(|| u32::MAX),
        ..parts()
    };
    lost.says(Kind::Heartbeat(ControllerHeartbeat {
        reconnect_spread_ms: 1_500,
        ..Default::default()
    }));
    let agent = Agent::start(config(dir.path(), &[&lost.endpoint], 2), parts)
        .await
        .unwrap();
    becomes(&agent, "it is connected to both", |status| open(status).len() == 2).await;
    let (began, dials) = (Instant::now(), lost.dials());
    lost.closes();
    becomes(&agent, "it notices", |status| {
        open(status) == [2] || lost.dials() > dials
    })
    .await;
    other.offers(offer(2, CLUSTER, 9, &[(1, &lost.endpoint), (2, &other.endpoint)]));
    becomes(&agent, "it returns", |_| lost.dials() > dials).await;
    assert!(began.elapsed() >= Duration::from_millis(1_400), "{:?}", began.elapsed());
}
