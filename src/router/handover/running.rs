//! Runs the agent of a router's process, and replaces it at each reload or upgrade.
//!
//! The forwarders of the old agent keep serving while the next agent starts. Then they park their sockets for the next
//! agent's forwarders. A reload starts the next agent in this process. An upgrade starts it in a new process, the
//! *successor*, whose *predecessor* is this one.
//!
//! Terms: park in `balancer/forwarder/forwarders.rs`.

use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::parties::{Predecessor, Successor};
use crate::agent::{Agent, AgentError, AgentParts};
use crate::config::{RouterConfig, TemplateSource};
use crate::http::HttpServer;
use crate::list_store;
use crate::list_store::Home;
use crate::outputs::Forwarders;
use crate::reporting::status::OutputStatus;
use pilothouse_balancer_forwarder::parked::Parked;
use pilothouse_ops::change::{self, Change, Changed, Changes, Outcome};
use pilothouse_ops::events::Event;
use pilothouse_ops::host::files::open_regular;
use pilothouse_ops::{Check, ReadySignal, ServiceStatus};

/// Attempts to get the data directory back from another process, which takes up to a second each.
const START_ATTEMPTS_MAX: usize = 30;
const START_PAUSE: Duration = Duration::from_millis(100);
/// Most bytes of a template that are read to see whether it was edited. That is more than a template may have.
const COMPARED_BYTES_MAX: u64 = 4 << 20;

/// Why [`run`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The agent cannot start, or has ended.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// This process was started for an upgrade, and could not take over. The old process goes on.
    #[error("cannot take over from the running router")]
    Handover(#[from] io::Error),
}

/// An agent with its HTTP API and its configuration.
struct Running {
    agent: Agent,
    http: HttpServer,
    config: RouterConfig,
    /// The content of each template when the agent started.
    sources: Vec<Option<Vec<u8>>>,
    /// What its forwarders and its HTTP API could not do at their start.
    warnings: Vec<String>,
}

/// What becomes of this process after a request.
enum Transition {
    /// This process goes on, with the same agent or a new one. The outcome is the reply to the request.
    Continues(Box<Running>, Outcome),
    /// Another process has the sockets. The texts are warnings for the operator.
    HandedOver(Box<Successor>, Vec<String>),
}

/// Runs a router with its HTTP API until `stop` is cancelled, and carries out `changes`. It notifies `ready` after its
/// first attempt to listen. After a successful upgrade it never returns, and the sender of the request has to end the
/// process.
///
/// `predecessor` is the old process, if this one was started for an upgrade. `conditions` are lasting problems that the
/// caller has found at the start, and that each agent is to report. `home` is the router's home, if it has one.
///
/// # Errors
/// [`RunError`]
pub async fn run(
    config: RouterConfig,
    home: Option<Home>,
    ready: ReadySignal,
    stop: CancellationToken,
    mut changes: Changes<RouterConfig>,
    predecessor: Option<Predecessor>,
    conditions: Vec<Event>,
) -> Result<(), RunError> {
    let mut running = match predecessor {
        // `stop` does not cancel a takeover, because dropping the received sockets would reset the connections.
        Some(predecessor) => Running::take_over(config, home, predecessor).await?,
        None => match stop.run_until_cancelled(start(&config, home)).await {
            Some(agent) => Running::begin(agent?, config, Parked::default()).await,
            None => return Ok(()),
        },
    };
    let status = Arc::new(Mutex::new(running.agent.service_status()));
    ready.notify(latest(&status));
    loop {
        // Each agent has events of its own, and a change may have replaced the agent.
        for condition in &conditions {
            running.agent.events().raise(condition.clone());
        }
        let (change, reply) = tokio::select! {
            () = stop.cancelled() => break,
            () = running.agent.ended() => return Err(AgentError::Ended.into()),
            Some(request) = changes.recv() => request,
        };
        let transition = match change {
            Change::Reload(config) => running.reload(config).await?,
            Change::Upgrade { successor, config } => running.upgrade(successor, config).await?,
            Change::Refused(reason) => running.refuse(reason),
        };
        let outcome = match transition {
            Transition::Continues(next, outcome) => {
                running = *next;
                outcome
            }
            Transition::HandedOver(successor, warnings) => {
                let _ = reply.send(Ok(Changed {
                    successor: Some(successor.identity()),
                    warnings,
                    ..Changed::default()
                }));
                // The sender of the request now ends this process, without stopping anything.
                return std::future::pending().await;
            }
        };
        *status.lock() = running.agent.service_status();
        change::report(&outcome, running.agent.events());
        let _ = reply.send(outcome);
    }
    running.http.stop_with(running.agent).await;
    Ok(())
}

/// A status for the service manager that always comes from the agent which runs now.
fn latest(status: &Arc<Mutex<ServiceStatus>>) -> ServiceStatus {
    let for_liveness = status.clone();
    let for_line = status.clone();
    ServiceStatus {
        alive: Check {
            run: Arc::new(move || (for_liveness.lock().alive.run)()),
            ..status.lock().alive.clone()
        },
        status: Arc::new(move || (for_line.lock().status)()),
    }
}

impl Running {
    async fn take_over(config: RouterConfig, home: Option<Home>, predecessor: Predecessor) -> Result<Self, RunError> {
        predecessor
            .send_ready_and_await_release(id_and_directory(&config))
            .await?;
        let agent = start(&config, home).await?;
        let running = Self::begin(agent, config, predecessor.take().await?).await;
        predecessor.ended().await;
        Ok(running)
    }

    /// Starts the agent's forwarders with the `parked` sockets, and then its HTTP API.
    async fn begin(mut agent: Agent, config: RouterConfig, parked: Parked) -> Self {
        let mut warnings = agent.forwarders.start(parked);
        let http = HttpServer::start(&agent, config.http.clone()).await;
        if let Some(at) = &config.http
            && http.has_failed
        {
            warnings.push(format!("the HTTP API cannot listen at {at}"));
        }
        Self {
            warnings,
            http,
            sources: sources(&config),
            agent,
            config,
        }
    }

    /// Stops all but the forwarders, which go on serving with the list and the results of health checks that they have.
    async fn stop_except_forwarders(self) -> Forwarders {
        // This waits for the outputs' running commands, up to a timeout. While the guard lives, no new command begins.
        let _idle = self.agent.applying.finished().await;
        self.http.stop().await;
        self.agent.stop_except_forwarders().await
    }

    /// Checks that the list in use is saved. The next agent starts from the disk, and would cut the connections to
    /// addresses that an older list lacks.
    async fn check_saved(&self) -> Result<(), String> {
        // The keeper is the task that owns and saves the list. It first rewrites files that were damaged or deleted.
        let keeper = self.agent.keeper.borrow().clone();
        if let Some(keeper) = keeper {
            keeper.repair_files().await;
        }
        let held = self.agent.lists().borrow().as_ref().map(|held| held.list.version());
        let saved = list_store::newest(&self.config.data_dir).map(|saved| saved.held.list.version());
        let reason = "the list in use is not saved: give the data directory free space and write access, and try again";
        if held.is_some() && saved < held {
            return Err(reason.to_owned());
        }
        Ok(())
    }

    /// Fails if the list in use is not saved, or if `next` would take a working port away by mistake. Returns warnings
    /// for the operator.
    async fn preflight(&self, next: &RouterConfig) -> Result<Vec<String>, String> {
        self.check_saved().await?;
        self.agent.forwarders.preflight(&next.output.forward)
    }

    fn refuse(self, reason: String) -> Transition {
        Transition::Continues(self.into(), Err(reason))
    }

    async fn reload(self, mut config: RouterConfig) -> Result<Transition, AgentError> {
        // These settings need a restart.
        config.id = self.config.id.clone();
        config.data_dir.clone_from(&self.config.data_dir);
        config.log = self.config.log.clone();
        let mut changed = Changed::default();
        if sources(&config) != self.sources {
            changed.edited.push("output.template".to_owned());
        } else if config == self.config {
            // Nothing has changed, so the agent stays. The reply still names the outputs that fail.
            let outputs = self.agent.status().borrow().outputs.clone();
            let failing = outputs.iter().filter(|output| output.error.is_some());
            changed.warnings = failing.map(OutputStatus::problem).collect();
            return Ok(Transition::Continues(self.into(), Ok(changed)));
        }
        match self.preflight(&config).await {
            Ok(warnings) => changed.warnings = warnings,
            Err(reason) => return Ok(self.refuse(reason)),
        }
        // This resolves the condition of an earlier failed change. The caller's report reaches only the next agent,
        // which has events of its own.
        change::report(&Ok(Changed::default()), self.agent.events());
        let home = self.agent.saved_primaries.home.clone();
        let forwarders = self.stop_except_forwarders().await;
        let agent = start_again(&config, home).await?;
        let mut running = Self::begin(agent, config, forwarders.park().await).await;
        changed.warnings.append(&mut running.warnings);
        Ok(Transition::Continues(running.into(), Ok(changed)))
    }

    /// Hands over to the process that `command` starts. `next` is the configuration that the successor will read;
    /// `None` if this release cannot read it, in which case the present configuration is checked instead.
    async fn upgrade(
        self,
        command: std::process::Command,
        next: Option<RouterConfig>,
    ) -> Result<Transition, AgentError> {
        let warnings = match self.preflight(next.as_ref().unwrap_or(&self.config)).await {
            Ok(warnings) => warnings,
            Err(reason) => return Ok(self.refuse(reason)),
        };
        let mut successor = match Successor::spawn(command) {
            Ok(successor) => successor,
            Err(reason) => return Ok(self.refuse(reason)),
        };
        if let Err(error) = successor.ready(&id_and_directory(&self.config)).await {
            return Ok(self.refuse(successor.dismiss(&error).await));
        }
        let config = self.config.clone();
        let home = self.agent.saved_primaries.home.clone();
        let forwarders = self.stop_except_forwarders().await;
        // If the successor fails, `parked` is `None` unless the forwarders have already given up their sockets.
        let (parked, error) = match successor.release_and_await_start(forwarders.connections()).await {
            Err(error) => (None, error),
            Ok(()) => match successor.give(forwarders.park().await).await {
                Ok(()) => return Ok(Transition::HandedOver(successor.into(), warnings)),
                Err((parked, error)) => (Some(parked), error),
            },
        };
        let reason = successor.dismiss(&error).await;
        let agent = start_again(&config, home).await?;
        let parked = match parked {
            Some(parked) => parked,
            None => forwarders.park().await,
        };
        Ok(Self::begin(agent, config, parked).await.refuse(reason))
    }
}

async fn start(config: &RouterConfig, home: Option<Home>) -> Result<Agent, AgentError> {
    Agent::start_without_forwarders(config.clone(), AgentParts::default(), home).await
}

/// Like `start`, but makes up to `START_ATTEMPTS_MAX` attempts, because another process may still have the data
/// directory, such as a successor that was just killed.
async fn start_again(config: &RouterConfig, home: Option<Home>) -> Result<Agent, AgentError> {
    for _ in 1..START_ATTEMPTS_MAX {
        match start(config, home.clone()).await {
            Ok(agent) => return Ok(agent),
            Err(error) => tracing::warn!(%error, "cannot open the data directory again; retrying"),
        }
        tokio::time::sleep(START_PAUSE).await;
    }
    start(config, home).await
}

/// What a successor must have in common with this process.
fn id_and_directory(config: &RouterConfig) -> String {
    format!("{} in {}", config.id, config.data_dir.display())
}

fn sources(config: &RouterConfig) -> Vec<Option<Vec<u8>>> {
    config
        .output
        .template
        .iter()
        .map(|template| read_source(&template.source))
        .collect()
}

/// The content of a template's file; `None` for a built-in template, or a file that cannot be read.
fn read_source(source: &TemplateSource) -> Option<Vec<u8>> {
    let TemplateSource::File(path) = source else {
        return None;
    };
    let mut bytes = Vec::new();
    open_regular(path)
        .ok()?
        .take(COMPARED_BYTES_MAX)
        .read_to_end(&mut bytes)
        .ok()?;
    Some(bytes)
}
