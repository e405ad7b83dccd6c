//! Certificates, keys and issuers that are replaced while the cluster runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pilothouse_domain::principal::RoleKind;
use pilothouse_ops::events::Events;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_router::status::{AgentStatus, SessionState};
use pilothouse_router::{Agent, AgentParts, Timing};
use strum::VariantArray as _;
use tempfile::TempDir;

use super::channel;
use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::registration;

const ROUTERS: usize = 8;
/// How often the test checks the sessions of all routers.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const DAY: Duration = Duration::from_secs(86_400);

/// Number of open sessions.
pub(super) fn open(status: &AgentStatus) -> usize {
    status
        .sessions
        .iter()
        .filter(|session| session.state != SessionState::Connecting)
        .count()
}

/// How often certificates were replaced, according to the events of one process.
fn replaced(events: &Events) -> usize {
    events
        .kept()
        .iter()
        .filter(|kept| kept.event.code() == "certificate_replaced")
        .count()
}

/// A running cluster with its routers, and a task that tracks the fewest sessions that any of them had.
struct Fleet {
    cluster: Cluster,
    agents: Vec<Agent>,
    least: Arc<AtomicUsize>,
    watched: Arc<AtomicBool>,
    _data: TempDir,
}

impl Fleet {
    async fn start() -> Self {
        let cluster = Cluster::secure(3).await;
        let data = TempDir::new().unwrap();
        let mut agents = Vec::new();
        for number in 0..ROUTERS {
            let file = cluster.router_file(&format!("edge-{number}"), &data, 0..3);
            let parts = AgentParts {
                timing: Timing::DEFAULT,
                ..AgentParts::default()
            };
            agents.push(Agent::start(file.validate().unwrap(), parts).await.unwrap());
        }
        for agent in &agents {
            eventually("a router has two sessions", async || {
                (open(&agent.status().borrow()) == 2).then_some(())
            })
            .await;
        }
        let (least, watched) = (Arc::new(AtomicUsize::new(usize::MAX)), Arc::new(AtomicBool::new(true)));
        let statuses: Vec<_> = agents.iter().map(Agent::status).collect();
        let (lowest, goes_on) = (Arc::clone(&least), Arc::clone(&watched));
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(LOOK_EVERY);
            while goes_on.load(Ordering::Relaxed) {
                ticks.tick().await;
                let fewest = statuses.iter().map(|status| open(&status.borrow())).min().unwrap_or(0);
                lowest.fetch_min(fewest, Ordering::Relaxed);
            }
        });
        Self {
            cluster,
            agents,
            least,
            watched,
            _data: data,
        }
    }

    fn all_events(&self) -> Vec<Events> {
        let controllers = self
            .cluster
            .controllers
            .iter()
            .map(|controller| controller.running().events().clone());
        controllers
            .chain(self.agents.iter().map(|agent| agent.events().clone()))
            .collect()
    }

    /// Changes files, and waits until every process has loaded them.
    async fn roll(&self, step: &str, change: impl FnOnce()) {
        let before: Vec<usize> = self.all_events().iter().map(replaced).collect();
        change();
        for (events, before) in self.all_events().iter().zip(before) {
            eventually(step, async || (replaced(events) > before).then_some(())).await;
        }
    }

    /// Closes every connection of one controller, so that its routers reconnect with their current certificates.
    async fn reconnect(&mut self, controller: usize) {
        self.cluster.restart(controller).await;
        self.cluster.serves(controller).await;
        for agent in &self.agents {
            eventually("a router has two sessions again", async || {
                (open(&agent.status().borrow()) == 2).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn issuer_rollover_in_three_steps_disconnects_no_router() {
    let mut fleet = Fleet::start().await;
    let all_roles = |fleet: &Fleet| -> Vec<String> {
        let routers = (0..ROUTERS).map(|number| format!("router/edge-{number}"));
        (1..=fleet.cluster.controllers.len())
            .map(|id| format!("controller/{id}"))
            .chain(routers)
            .collect()
    };
    let earlier = fleet.cluster.pki.as_ref().unwrap().security("router/edge-0");
    let held: BTreeMap<_, _> = sessions(&fleet);

    fleet
        .roll("both issuers are trusted", || {
            let pki = fleet.cluster.pki.as_ref().unwrap();
            RoleKind::VARIANTS
                .iter()
                .copied()
                .for_each(|kind| pki.replace_issuer(kind));
            pki.directories().iter().for_each(|directory| pki.trust(directory));
        })
        .await;
    fleet.reconnect(0).await;
    fleet
        .roll("every certificate is from the new issuer", || {
            let pki = fleet.cluster.pki.as_ref().unwrap();
            all_roles(&fleet).iter().for_each(|role| pki.issue(role));
        })
        .await;
    fleet.reconnect(1).await;
    fleet
        .roll("the old issuer is no longer trusted", || {
            let pki = fleet.cluster.pki.as_ref().unwrap();
            pki.drop_earlier();
            pki.directories().iter().for_each(|directory| pki.trust(directory));
        })
        .await;
    assert!(sessions(&fleet).values().all(|open| *open == 2), "{held:?}");
    fleet.reconnect(2).await;
    fleet.watched.store(false, Ordering::Relaxed);
    // A restart ends one of two sessions; no router was ever without one.
    assert!(fleet.least.load(Ordering::Relaxed) >= 1, "a router was cut off");

    // The old certificate has not expired, but is no longer accepted.
    let controller = &fleet.cluster.controllers[0];
    let refused = async {
        let channel = channel(&fleet.cluster, earlier, controller.router).await?;
        let registered = RouterControlClient::new(channel)
            .register(registration("edge-0", 9, 1))
            .await;
        registered.map(drop).map_err(|status| status.to_string())
    };
    assert!(refused.await.is_err());
    assert!(
        fleet
            .cluster
            .controllers
            .iter()
            .any(support::controllers::cluster::Controller::leads)
    );
}

fn sessions(fleet: &Fleet) -> BTreeMap<String, usize> {
    fleet
        .agents
        .iter()
        .map(|agent| {
            (
                agent.status().borrow().router.to_string(),
                open(&agent.status().borrow()),
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_sessions_survive_new_and_broken_certificate_files() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let data = TempDir::new().unwrap();
    let file = cluster.router_file("edge-1", &data, [0]);
    let agent = Agent::start(file.validate().unwrap(), AgentParts::default())
        .await
        .unwrap();
    eventually("the router has a session", async || {
        (open(&agent.status().borrow()) == 1).then_some(())
    })
    .await;
    let before = agent.status().borrow().sessions.clone();

    let events = cluster.controllers[0].running().events().clone();
    pki.issue("controller/1");
    pki.issue("router/edge-1");
    eventually("both have loaded theirs", async || {
        (replaced(&events) == 1 && replaced(agent.events()) == 1).then_some(())
    })
    .await;
    std::fs::write(pki.directory("controller/1").join("certificate.pem"), "nonsense").unwrap();
    let kept = eventually("the broken file is reported", async || {
        events
            .kept()
            .into_iter()
            .find(|kept| kept.event.code() == "certificate_unusable")
    })
    .await;
    assert!(kept.event.to_string().contains("certificate.pem"), "{}", kept.event);
    let after = agent.status().borrow().sessions.clone();
    assert_eq!(format!("{before:?}"), format!("{after:?}"), "the session is unchanged");
    // New connections still use the last valid files.
    let other = channel(&cluster, pki.security("router/edge-2"), cluster.controllers[0].router)
        .await
        .unwrap();
    RouterControlClient::new(other)
        .register(registration("edge-2", 1, 1))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_expiry_is_an_event_and_a_metric() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let data = TempDir::new().unwrap();
    let file = cluster.router_file("edge-1", &data, [0]);
    let agent = Agent::start(file.validate().unwrap(), AgentParts::default())
        .await
        .unwrap();
    // Controllers do not renew their certificates, so the expiry is reported.
    let events = cluster.controllers[0].running().events().clone();
    let lasting = 90 * DAY;
    for (left, words) in [(3 * DAY, "within 7 days"), (DAY / 24, "within a day"), (89 * DAY, "")] {
        pki.issue_aged("controller/1", lasting - left, lasting);
        eventually("the expiry is reported", async || {
            let mut lasting = events
                .active_conditions()
                .into_iter()
                .map(|lasting| lasting.event.to_string());
            let text = lasting
                .find(|event| event.contains("(certificate)"))
                .unwrap_or_default();
            (text.contains(words) && text.is_empty() == words.is_empty()).then_some(())
        })
        .await;
    }
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &agent.http_service().registry).unwrap();
    let metric = "pilothouse_certificate_not_after_timestamp_seconds{certificate=\"certificate\"}";
    assert!(text.lines().any(|line| line.starts_with(metric)), "{text}");
}
