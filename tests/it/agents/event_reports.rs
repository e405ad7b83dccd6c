//! A router reports each event once, and only to controllers that take events.

use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ReportedEvent, RouterHeartbeat};

use super::scripted::{CLUSTER, Controller, Manner, offer};
use super::{agent, becomes, open};
use support::{SOON, eventually, expect};

/// The events that a controller received, in order.
fn reported(controller: &Controller) -> Vec<ReportedEvent> {
    controller.all(|heard| match heard {
        FromRouter::Events(report) => report.events.clone(),
        _ => Vec::new(),
    })
}

async fn hears_heartbeats(controller: &Controller) {
    let beats = || controller.count(|heard| matches!(heard, FromRouter::Heartbeat(_)));
    let enough = beats() + 5;
    eventually("several heartbeats", SOON, || async {
        expect(beats() >= enough, || beats().to_string())
    })
    .await;
}

#[tokio::test]
async fn reports_events_once_and_only_to_controllers_that_take_them() {
    let dir = tempfile::tempdir().unwrap();
    let older = Controller::start(1, Manner::Proper).await;
    let newer = Controller::start(2, Manner::Events).await;
    let list = offer(1, CLUSTER, 5, &[(1, &older.endpoint), (2, &newer.endpoint)]);
    older.offers(list.clone());
    let agent = agent(dir.path(), &[&older.endpoint, &newer.endpoint], 2).await;
    becomes(&agent, "it is connected to both", |status| open(status).len() == 2).await;
    for number in 0..40 {
        agent.events().raise(Event::SessionSuperseded {
            router: format!("edge-{number}"),
        });
    }
    let raised = agent.events().kept().len();
    eventually("all events are reported", SOON, || async {
        expect(reported(&newer).len() >= raised, || {
            format!("{} of {raised}", reported(&newer).len())
        })
    })
    .await;
    // Later heartbeats repeat nothing.
    hears_heartbeats(&newer).await;
    hears_heartbeats(&older).await;
    let numbers: Vec<_> = reported(&newer).iter().map(|event| event.number).collect();
    assert_eq!(numbers, (1..=agent.events().kept().len() as u64).collect::<Vec<_>>());
    assert_eq!(reported(&older), [], "it does not take events");
}

/// The active conditions in each heartbeat that a controller received.
fn conditions(controller: &Controller) -> Vec<Vec<String>> {
    controller.all(|heard| match heard {
        FromRouter::Heartbeat(RouterHeartbeat {
            conditions: Some(conditions),
            ..
        }) => {
            vec![conditions.events.iter().map(|event| event.code.clone()).collect()]
        }
        _ => Vec::new(),
    })
}

async fn hears_conditions(controller: &Controller, codes: &[&str]) {
    let last = || conditions(controller).last().cloned();
    eventually("it knows the conditions", SOON, || async {
        expect(last().is_some_and(|last| last == codes), || {
            format!("{:?}", conditions(controller))
        })
    })
    .await;
}

#[tokio::test]
async fn reports_changed_conditions_to_all_controllers_that_take_events() {
    let dir = tempfile::tempdir().unwrap();
    let older = Controller::start(1, Manner::Proper).await;
    let (one, other) = (
        Controller::start(2, Manner::Events).await,
        Controller::start(3, Manner::Events).await,
    );
    let members = [(1, &older.endpoint), (2, &one.endpoint), (3, &other.endpoint)];
    for controller in [&older, &one, &other] {
        controller.offers(offer(1, CLUSTER, 5, &members));
    }
    let agent = agent(dir.path(), &[&older.endpoint, &one.endpoint, &other.endpoint], 3).await;
    becomes(&agent, "it is connected to all", |status| open(status).len() == 3).await;
    hears_conditions(&one, &[]).await;
    agent.events().raise(Event::CertificateUnusable {
        message: "no key".into(),
    });
    hears_conditions(&one, &["certificate_unusable"]).await;
    hears_conditions(&other, &["certificate_unusable"]).await;
    // A new session reports them again.
    let before = conditions(&one).len();
    one.closes();
    eventually("it is repeated", SOON, || async {
        expect(conditions(&one).len() > before, || before.to_string())
    })
    .await;
    hears_conditions(&one, &["certificate_unusable"]).await;
    agent.events().resolve(Kind::CertificateUnusable, &Subject::Itself);
    hears_conditions(&one, &[]).await;
    hears_conditions(&other, &[]).await;
    let said = conditions(&other).len();
    hears_heartbeats(&other).await;
    assert_eq!(
        (conditions(&other).len(), conditions(&older).len()),
        (said, 0),
        "no repeats, none to the older one"
    );
}
