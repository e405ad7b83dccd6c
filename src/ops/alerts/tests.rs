//! Alerts against an in-memory webhook that accepts, hangs, is down, is busy or rejects.

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::outbox::rfc3339;
use super::*;
use crate::events::{Event, Severity};
use crate::http::ByteStream;

/// Deadline of each wait.
const SOON: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
enum Behaviour {
    Accepts,
    Hangs,
    Down,
    Answers(&'static str),
}

/// A webhook with the requests it received: the head, and the alerts in the body.
struct Webhook {
    behaviour: Mutex<Behaviour>,
    received: Mutex<Vec<(String, Vec<Value>)>>,
}

impl Webhook {
    fn with(behaviour: Behaviour) -> Arc<Self> {
        Arc::new(Self {
            behaviour: Mutex::new(behaviour),
            received: Mutex::default(),
        })
    }

    fn becomes(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    fn dial(self: &Arc<Self>) -> Dial {
        let webhook = self.clone();
        Arc::new(move || {
            let webhook = webhook.clone();
            Box::pin(async move {
                let behaviour = *webhook.behaviour.lock();
                if matches!(behaviour, Behaviour::Down) {
                    return Err(std::io::ErrorKind::ConnectionRefused.into());
                }
                let (ours, theirs) = tokio::io::duplex(64 * 1024);
                tokio::spawn(async move { webhook.serve(theirs, behaviour).await });
                Ok(Box::new(ours) as Box<dyn ByteStream>)
            })
        })
    }

    async fn serve(&self, mut stream: DuplexStream, behaviour: Behaviour) {
        let mut read = Vec::new();
        let (head, body) = loop {
            let mut chunk = [0; 4096];
            let length = stream.read(&mut chunk).await.unwrap();
            read.extend_from_slice(&chunk[..length]);
            let text = String::from_utf8(read.clone()).unwrap();
            let Some((head, body)) = text.split_once("\r\n\r\n") else {
                continue;
            };
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "))
                .unwrap();
            if body.len() == length.parse::<usize>().unwrap() {
                break (head.to_owned(), body.to_owned());
            }
        };
        let status = match behaviour {
            Behaviour::Hangs => std::future::pending().await,
            Behaviour::Answers(status) => status,
            Behaviour::Accepts | Behaviour::Down => "200 OK",
        };
        self.received.lock().push((head, serde_json::from_str(&body).unwrap()));
        let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 4\r\n\r\nwhy\n");
        stream.write_all(answer.as_bytes()).await.unwrap();
    }

    /// Waits for a matching alert.
    async fn receives(&self, what: &str, is: impl Fn(&Value) -> bool) -> Value {
        let found = wait_for(|| {
            let received = self.received.lock();
            received
                .iter()
                .flat_map(|(_, alerts)| alerts)
                .find(|alert| is(alert))
                .cloned()
        });
        found
            .await
            .unwrap_or_else(|| panic!("{what} did not come: {:?}", self.received.lock()))
    }
}

async fn wait_for<T>(look: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + SOON;
    while Instant::now() < deadline {
        if let Some(found) = look() {
            return Some(found);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    None
}

struct RunningSender {
    events: Events,
    source: AlertSource,
    registry: Registry,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for RunningSender {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl RunningSender {
    fn at(webhook: &Arc<Webhook>, change: impl FnOnce(&mut AlertsConfig)) -> Self {
        let mut registry = Registry::default();
        let events = Events::new(&mut registry);
        let mut config = AlertsConfig::to("http://am.example:9093".parse().unwrap());
        change(&mut config);
        let metrics = AlertMetrics::new(&mut registry);
        let (source, remote) = remote_alerts(metrics.clone(), config.severity);
        let alerts = AlertSender {
            config,
            reporter: Reporter {
                instance: "router edge-7".into(),
                cluster: Arc::new(|| None),
            },
            events: events.clone(),
            remote: Some(remote),
            dial: webhook.dial(),
            metrics,
            random: Arc::new(|| 0),
            within: Duration::from_millis(100),
        };
        Self {
            events,
            source,
            registry,
            task: tokio::spawn(alerts.run()),
        }
    }

    fn metric(&self, name: &str) -> Option<u64> {
        let mut text = String::new();
        encode(&mut text, &self.registry).unwrap();
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

fn set_aside(path: &str) -> Event {
    Event::FileSetAside {
        path: path.into(),
        kept_as: "elsewhere".into(),
        message: "it is empty".into(),
    }
}

fn is(name: &'static str) -> impl Fn(&Value) -> bool {
    move |alert| alert["labels"]["alertname"] == name
}

#[tokio::test]
async fn posts_events_and_conditions() {
    let webhook = Webhook::with(Behaviour::Accepts);
    let sender = RunningSender::at(&webhook, |_| ());
    sender.events.raise(set_aside("/a"));
    sender.events.raise(Event::Removed);
    let once = webhook.receives("what happened", is("FileSetAside")).await;
    assert_eq!(
        (&once["labels"]["subject"], &once["labels"]["severity"]),
        (&"/a".into(), &"warning".into())
    );
    assert!(once["endsAt"].as_str() > once["startsAt"].as_str(), "{once}");

    sender.events.raise(Event::NotSaved { message: "full".into() });
    let lasts = webhook.receives("what lasts", is("NotSaved")).await;
    assert!(lasts["endsAt"].as_str() > lasts["startsAt"].as_str(), "{lasts}");
    let received = webhook.received.lock();
    assert!(
        received.iter().all(|(_, alerts)| !alerts.iter().any(is("Removed"))),
        "the severity of Removed is too low"
    );
    assert!(
        received[0]
            .0
            .starts_with("POST /api/v2/alerts HTTP/1.1\r\nhost: am.example:9093\r\n"),
        "{}",
        received[0].0
    );
}

#[tokio::test]
async fn a_webhook_that_hangs_blocks_no_events_and_gets_them_later() {
    let webhook = Webhook::with(Behaviour::Hangs);
    let sender = RunningSender::at(&webhook, |_| ());
    sender.events.raise(Event::NotSaved { message: "full".into() });
    let late = "pilothouse_alerts_posts_failed_total{reason=\"late\"}";
    wait_for(|| sender.metric(late)).await.expect("the timeout is counted");
    // The sender cannot run meanwhile, so a `raise` that waited for it would never return.
    for number in 0..1_000 {
        sender.events.raise(set_aside(&format!("/{number}")));
    }
    webhook.becomes(Behaviour::Accepts);
    webhook.receives("the condition", is("NotSaved")).await;
    webhook.receives("a later event", is("FileSetAside")).await;
    let received = webhook.received.lock();
    assert!(received.iter().all(|(_, alerts)| alerts.len() <= ALERTS_PER_POST_MAX));
    assert!(
        sender
            .metric("pilothouse_alerts_dropped_total")
            .is_some_and(|dropped| dropped > 0)
    );
}

#[tokio::test]
async fn undelivered_alerts_are_a_condition_until_one_arrives() {
    tokio::time::pause();
    let webhook = Webhook::with(Behaviour::Down);
    let sender = RunningSender::at(&webhook, |_| {});
    sender.events.raise(set_aside("a"));
    let mut changes = sender.events.newest();
    let is_raised = || {
        sender
            .events
            .active_conditions()
            .iter()
            .any(|one| one.event.code() == "alerts_undelivered")
    };
    let mut becomes = async |wanted| {
        let changed = changes.wait_for(|_| is_raised() == wanted);
        tokio::time::timeout(Duration::from_secs(600), changed)
            .await
            .unwrap()
            .map(drop)
            .unwrap();
    };
    becomes(true).await;
    webhook.becomes(Behaviour::Answers("200 OK"));
    becomes(false).await;
}

#[tokio::test]
async fn retries_unless_the_webhook_rejects_the_alert() {
    let webhook = Webhook::with(Behaviour::Down);
    let sender = RunningSender::at(&webhook, |_| ());
    let failed = |reason: &str| sender.metric(&format!("pilothouse_alerts_posts_failed_total{{reason=\"{reason}\"}}"));
    sender.events.raise(set_aside("/a"));
    wait_for(|| failed("unreachable")).await.expect("it is down");
    webhook.becomes(Behaviour::Answers("503 Service Unavailable"));
    wait_for(|| failed("busy")).await.expect("it is busy");
    webhook.becomes(Behaviour::Answers("401 Unauthorized"));
    wait_for(|| failed("busy").filter(|count| *count > 1))
        .await
        .expect("wrong credentials are retried");
    webhook.becomes(Behaviour::Answers("400 Bad Request"));
    wait_for(|| failed("rejected")).await.expect("it rejects");
    webhook.becomes(Behaviour::Accepts);
    sender.events.raise(set_aside("/b"));
    webhook
        .receives("the next one", |alert| alert["labels"]["subject"] == "/b")
        .await;
    let last = webhook.received.lock().last().unwrap().1.len();
    assert_eq!(
        (last, sender.metric("pilothouse_alerts_posted_total")),
        (1, Some(1)),
        "what was rejected stays so"
    );
}

#[tokio::test]
async fn uses_the_path_prefix_and_rereads_the_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("authorization");
    let webhook = Webhook::with(Behaviour::Accepts);
    let sender = RunningSender::at(&webhook, |config| {
        config.prefix = "/am".into();
        config.authorization_file = Some(file.clone());
    });
    sender.events.raise(set_aside("/a"));
    let unusable = "pilothouse_alerts_posts_failed_total{reason=\"authorization\"}";
    wait_for(|| sender.metric(unusable)).await.expect("the file is missing");
    std::fs::write(&file, "Bearer secret\n").unwrap();
    webhook.receives("it", is("FileSetAside")).await;
    let head = webhook.received.lock()[0].0.clone();
    assert!(
        head.starts_with("POST /am/api/v2/alerts ") && head.contains("authorization: Bearer secret"),
        "{head}"
    );
}

/// A condition as a controller receives it from a router.
fn record(router: &str, phase: Phase, code: &str) -> EventRecord {
    let event = Event::NotSaved { message: "full".into() };
    let record = EventRecord::of(
        &NumberedEvent {
            number: 1,
            at: since_1970(),
            phase,
            event,
        },
        7,
        router,
    );
    EventRecord {
        code: code.into(),
        ..record
    }
}

#[tokio::test]
async fn posts_conditions_of_routers_without_displacing_its_own() {
    let webhook = Webhook::with(Behaviour::Accepts);
    let sender = RunningSender::at(&webhook, |_| ());
    let minor = EventRecord {
        severity: Severity::Info,
        ..record("router a", Phase::Started, "removed")
    };
    sender.source.report(minor.clone());
    sender.source.set_conditions("router a", vec![minor]);
    assert!(
        sender.source.sources().is_empty(),
        "a condition of low severity takes no space"
    );
    sender
        .source
        .set_conditions("router a", vec![record("router a", Phase::Started, "not_saved")]);
    webhook
        .receives("it", |alert| alert["labels"]["instance"] == "router a")
        .await;
    // Nothing else would wake the sender for a minute.
    sender
        .source
        .set_conditions("router b", vec![record("router b", Phase::Started, "not_saved")]);
    webhook
        .receives("it", |alert| alert["labels"]["instance"] == "router b")
        .await;

    webhook.becomes(Behaviour::Hangs);
    for router in 0..2 * ALERTS_WAITING_MAX {
        let source = format!("router {router}");
        sender
            .source
            .set_conditions(&source, vec![record(&source, Phase::Started, "not_saved")]);
    }
    let (sources, dropped) = (
        sender.source.sources().len(),
        sender.metric("pilothouse_alerts_dropped_total"),
    );
    assert_eq!(dropped.unwrap() as usize, 2 * ALERTS_WAITING_MAX + 2 - sources);
    sender.events.raise(Event::NotSaved { message: "full".into() });
    sender.events.raise(set_aside("/a"));
    webhook.becomes(Behaviour::Accepts);
    webhook
        .receives("the condition of this process", |alert| {
            alert["labels"]["instance"] == "router edge-7"
        })
        .await;
    webhook.receives("the event of this process", is("FileSetAside")).await;
}

#[tokio::test(start_paused = true)]
async fn resolves_a_condition_of_a_router_after_the_shortest_time() {
    let webhook = Webhook::with(Behaviour::Accepts);
    let sender = RunningSender::at(&webhook, |_| ());
    // A router sends both events when it reconnects after an outage.
    for phase in [Phase::Started, Phase::Resolved] {
        sender
            .source
            .report(record("router a", phase, "no_controller_reachable"));
    }
    // Alerts contain real times.
    let soon = rfc3339(since_1970() + FIRING_MIN);
    let fires = |alert: &Value| alert["endsAt"].as_str() > Some(soon.as_str());
    webhook.receives("the alert", fires).await;
    assert_eq!(webhook.received.lock().len(), 1, "its end is not posted yet");
    tokio::time::advance(FIRING_MIN).await;
    webhook.receives("its end", |alert| !fires(alert)).await;
    let none_waits = || {
        sender
            .metric("pilothouse_alerts_waiting")
            .filter(|waiting| *waiting == 0)
    };
    wait_for(none_waits).await.expect("the end is posted once");
}
