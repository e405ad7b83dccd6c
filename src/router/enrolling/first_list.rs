//! Gets the first list of a newly enrolled router. Runs the regular agent until it has saved a list, so that the first
//! list is judged and saved like every later one.

use std::time::Duration;

use crate::agent::{Agent, AgentError, AgentParts};
use crate::config::RouterConfig;
use crate::reporting::status::{AgentStatus, HeldStatus, SessionState, SessionStatus};
use pilothouse_balancer_forwarder::verdicts::Routing;
use pilothouse_balancer_rules::first_verdict::FIRST_VERDICT_TIMEOUT;
use pilothouse_ops::events::Event;

/// Why the router has no list yet.
#[derive(Debug, thiserror::Error)]
pub enum FirstListError {
    /// The agent did not start.
    #[error(transparent)]
    Start(#[from] AgentError),
    /// The time ran out.
    #[error("no controller provided a usable list within {} s{why}", within.as_secs())]
    Late {
        /// How long the router waited.
        within: Duration,
        /// The last problem that was reported, as text that continues the message; empty if there was none.
        why: String,
    },
}

/// Runs the router until it has a session and a saved list, for at most this long.
///
/// # Errors
/// [`FirstListError`] if the agent cannot start or the time runs out.
pub async fn first_list(config: RouterConfig, within: Duration) -> Result<HeldStatus, FirstListError> {
    // This short run only fills the data directory, so it opens no port, writes no output and sends no alert.
    let quiet = RouterConfig {
        http: None,
        output: Default::default(),
        alerts: Vec::new(),
        ..config
    };
    let agent = Agent::start(quiet, AgentParts::default()).await?;
    let mut status = agent.status();
    let settling = status.wait_for(|status| settled(status).is_some());
    let held = match tokio::time::timeout(within, settling).await {
        Ok(Ok(status)) => settled(&status).cloned(),
        Ok(Err(_)) | Err(_) => None,
    };
    if held.is_some() {
        // With its primaries, the router can serve from its first start on, even if the controllers are down by then.
        let mut routing = agent.verdicts.routing.subscribe();
        drop(tokio::time::timeout(FIRST_VERDICT_TIMEOUT, routing.wait_for(has_heard_of_primaries)).await);
    }
    let refused: Vec<_> = agent
        .events()
        .kept()
        .iter()
        .filter_map(|kept| refusal(&kept.event))
        .collect();
    agent.stop().await;
    held.ok_or_else(|| {
        let why = refused
            .last()
            .map_or_else(String::new, |refusal| format!(": {refusal}"));
        FirstListError::Late { within, why }
    })
}

/// The newest usable list in a data directory, even if a router runs there.
pub fn saved_list(data_dir: &std::path::Path) -> Option<HeldStatus> {
    crate::list_store::newest(data_dir).map(|saved| HeldStatus::of(&saved.held))
}

fn has_heard_of_primaries(routing: &Routing) -> bool {
    let mut with_primary = routing
        .selection
        .iter()
        .flat_map(|selection| selection.primaries.keys());
    with_primary.all(|name| routing.concluded.contains(name))
}

/// The list in use, if it is saved and a controller of its cluster serves this router.
fn settled(status: &AgentStatus) -> Option<&HeldStatus> {
    let serves = |session: &SessionStatus| !session.foreign && session.state != SessionState::Connecting;
    status
        .held
        .as_ref()
        .filter(|_| status.saved && status.sessions.iter().any(serves))
}

/// The text of an event that may explain why the router has no saved list; `None` for other events.
fn refusal(event: &Event) -> Option<String> {
    match event {
        Event::OfferRefused { hint, .. } => Some(format!("{event}; {hint}")),
        Event::NotSaved { message } | Event::CertificateUnusable { message } => Some(message.clone()),
        _ => None,
    }
}
