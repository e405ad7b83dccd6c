//! The router agent, as a library, against scripted controllers.

mod bad_offers;
pub(crate) mod event_reports;
mod faults;
mod leaderless;
mod lying_controller;
mod outsiders;
mod rejections;
mod scripted;
mod sessions;
mod webhooks;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::retry::Backoff;
use pilothouse_router::config::{RouterConfig, RouterFile};
use pilothouse_router::status::{AgentStatus, SessionState};
use pilothouse_router::{Agent, AgentParts, Timing};
use pilothouse_tls::TlsFile;

use support::{SOON, eventually, expect};

/// Timeouts of a router in tests: short pauses, so that no test waits long, but no stall of a busy machine ends a dial
/// or a session. A session ends after ten missed heartbeats.
const TIMING: Timing = Timing {
    welcome: Duration::from_secs(2),
    heartbeat: (Duration::from_millis(300), Duration::from_millis(300)),
    retry: Backoff {
        base: Duration::from_millis(20),
        cap: Duration::from_millis(100),
    },
    stable: Duration::from_millis(50),
    improve: Backoff {
        base: Duration::from_millis(20),
        cap: Duration::from_millis(100),
    },
    register_again: Backoff {
        base: Duration::from_millis(20),
        cap: Duration::from_millis(100),
    },
    ..Timing::DEFAULT
};

fn config(data_dir: &Path, seeds: &[&Endpoint], sessions: usize) -> RouterConfig {
    RouterFile {
        id: Some("edge-1".into()),
        data_dir: Some(data_dir.into()),
        seeds: seeds.iter().map(ToString::to_string).collect(),
        sessions: Some(sessions),
        tls: TlsFile::plain(),
        ..RouterFile::default()
    }
    .validate()
    .unwrap()
}

fn parts() -> AgentParts {
    AgentParts {
        timing: TIMING,
        random: Arc::new(rand::random),
        ..AgentParts::default()
    }
}

async fn agent(data_dir: &Path, seeds: &[&Endpoint], sessions: usize) -> Agent {
    Agent::start(config(data_dir, seeds, sessions), parts()).await.unwrap()
}

/// Waits until the status meets the condition.
async fn becomes(agent: &Agent, what: &str, holds: impl Fn(&AgentStatus) -> bool) {
    eventually(what, SOON, || async {
        let status = agent.status().borrow().clone();
        expect(holds(&status), || format!("{status:?}"))
    })
    .await;
}

fn holds(status: &AgentStatus, version: &str) -> bool {
    status.held.as_ref().is_some_and(|held| held.version_text == version)
}

/// Ids of the controllers with an open session, the active one first.
fn open(status: &AgentStatus) -> Vec<u64> {
    let open = status
        .sessions
        .iter()
        .filter(|session| session.state != SessionState::Connecting);
    open.filter_map(|session| session.controller.map(|id| id.get()))
        .collect()
}
