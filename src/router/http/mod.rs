//! A router's HTTP API for its own host, and [`run`], which serves it beside an agent.

mod api;
mod listen;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use self::listen::ApiListener;
pub use self::listen::listen;
use crate::agent::{Agent, AgentError, AgentParts};
use crate::config::{HttpListen, RouterConfig};
use crate::side_tasks::SideTasks;
use pilothouse_ops::{HttpService, ReadySignal};

impl Agent {
    /// Metrics, checks and routes for an HTTP server; [`run`] serves them at the configured address.
    #[must_use]
    pub fn http_service(&self) -> HttpService {
        HttpService {
            registry: Arc::clone(self.registry()),
            alive: Some(self.service_status().alive),
            checks: api::checks(&self.status()),
            routes: api::routes(
                self.status(),
                self.lists(),
                self.zone.clone(),
                self.verdicts.merged.subscribe(),
            )
            .merge(api::conditions(self.events().clone())),
        }
    }
}

/// Runs a router agent until `stop` is cancelled.
///
/// Notifies `ready` once the saved list or the seeds are loaded and the first attempt to listen for HTTP is over. If
/// the address is in use, it keeps trying to bind it.
///
/// # Errors
/// [`AgentError`] if the agent cannot start, or if it ended by itself: then the process has to exit, or it would look
/// alive without doing anything.
pub async fn run(config: RouterConfig, ready: ReadySignal, stop: CancellationToken) -> Result<(), AgentError> {
    let http = config.http.clone();
    let Some(started) = stop
        .run_until_cancelled(Agent::start(config, AgentParts::default()))
        .await
    else {
        return Ok(());
    };
    let mut agent = started?;
    let listening = http.map(|at| ApiListener {
        at,
        events: agent.events().clone(),
    });
    let first = match &listening {
        Some(listening) => listening.attempt().await,
        None => None,
    };
    ready.notify(agent.service_status());
    // At a stop, requests in progress are answered before the agent ends.
    let (mut service, tasks) = (
        agent.http_service(),
        SideTasks {
            stop: stop.clone(),
            ..agent.side_tasks.clone()
        },
    );
    if let Some(ApiListener {
        at: HttpListen::Tcp(_), ..
    }) = &listening
    {
        service.routes = api::reject_other_names(service.routes);
    }
    let serving = async {
        if let Some(listening) = listening {
            listening.serve(first, service, &tasks).await;
        }
        stop.cancelled().await;
    };
    tokio::select! {
        () = serving => {}
        () = agent.ended() => return Err(AgentError::Ended),
    }
    agent.stop().await;
    tracing::info!("stopped");
    Ok(())
}
