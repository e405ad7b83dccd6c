//! A router's HTTP API for its own host.

mod api;
mod listen;
mod spare_socket;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::listen::ApiListener;
pub use self::listen::listen;
pub use self::spare_socket::connect_to_socket;
use crate::agent::Agent;
use crate::config::HttpListen;
use pilothouse_ops::HttpService;
use pilothouse_ops::host::side_tasks::SideTasks;

impl Agent {
    /// Metrics, checks and routes for an HTTP server.
    pub fn http_service(&self) -> HttpService {
        HttpService {
            registry: Arc::clone(self.registry()),
            // A router listens only on its own host.
            alias_key: None,
            alive: Some(self.service_status().alive),
            checks: api::checks(&self.status()),
            routes: api::routes(self.status(), self.zone.clone(), self.verdicts.routing.subscribe())
                .merge(api::conditions(self.events().clone())),
        }
    }
}

/// Serves the API of one agent, if an address is configured.
pub(crate) struct HttpServer {
    stop: CancellationToken,
    task: Option<AbortOnDropHandle<()>>,
    /// Whether the first attempt to listen has failed.
    pub(crate) has_failed: bool,
}

impl HttpServer {
    /// Returns after the first attempt to listen.
    pub(crate) async fn start(agent: &Agent, at: Option<HttpListen>) -> Self {
        let stop = CancellationToken::new();
        let Some(at) = at else {
            return Self {
                stop,
                task: None,
                has_failed: false,
            };
        };
        let mut service = agent.http_service();
        if let HttpListen::Tcp(_) = at {
            service.routes = api::reject_other_names(service.routes);
        }
        let events = agent.events().clone();
        let listening = ApiListener { at, events };
        let first = listening.attempt().await;
        let has_failed = first.is_none();
        let tasks = SideTasks {
            stop: stop.clone(),
            ..agent.side_tasks.clone()
        };
        let task = tokio::spawn(async move { listening.serve(first, service, &tasks).await });
        let task = Some(AbortOnDropHandle::new(task));
        Self { stop, task, has_failed }
    }

    /// Requests in progress are answered first.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        if let Some(task) = self.task {
            let _ = task.await;
        }
    }

    pub(crate) async fn stop_with(self, agent: Agent) {
        self.stop().await;
        agent.stop().await;
        tracing::info!("stopped");
    }
}
