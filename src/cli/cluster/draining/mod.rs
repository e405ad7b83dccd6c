//! What follows a drain, for `cluster drain`, `services drain` and `replace`. A drain takes servers, or a controller
//! with the servers on its host, out of service for maintenance. After the leader has accepted the drain, the command
//! waits until routers have stopped using the drained servers, and then checks once more that it is safe to stop them.
//!
//! This file fetches the facts and words the results. `balancer/rules/drain_wait` decides.

mod open;
mod second_look;

use std::collections::BTreeSet;

use tokio::time::{Instant, sleep};

pub(super) use self::open::RemainingTraffic;
use super::render::services::state;
use super::services::define::is_passing_primary;
use super::status;
use super::waiting::patient;
use crate::routers::selection::count;
use pilothouse_balancer_rules::drain_wait::{DrainWait, Observation, Obstacle, Purpose, Step};
use pilothouse_balancer_rules::judgement::ServiceState;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::REPEAT_EVERY;
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::{AddressStatus, DrainQuery, DrainRequest, RouterFilter, StatusResponse};

/// What was drained: single servers by their addresses, or a controller's whole host.
pub(super) enum Drained {
    Servers(Vec<String>),
    Host(DrainRequest),
}

/// A drain that has begun, and that a command waits for.
pub(super) struct Draining<'a> {
    pub(super) drained: Drained,
    /// Which command waits. That decides whether it also waits for open connections to end.
    pub(super) purpose: Purpose,
    /// The cluster before the drain.
    pub(super) before: &'a StatusResponse,
    /// Whether the operator has given `--accept-risk`.
    pub(super) accepts_risk: bool,
    pub(super) reach: &'a Reach,
    pub(super) console: Console,
}

/// The result of one poll of the cluster: the facts for `DrainWait`, and the details for messages.
struct Look {
    seen: Observation,
    open: RemainingTraffic,
    /// The drained server that is still a primary; empty if there is none.
    primary: String,
    /// The index of the list that routers must have applied; 0 if the controllers are too old to report it.
    list_index: u64,
}

impl Drained {
    fn name(&self) -> String {
        match self {
            Self::Servers(addresses) => addresses.join(", "),
            Self::Host(request) => format!("controller {}", request.controller),
        }
    }

    /// The drained servers, as the status of the cluster shows them.
    fn servers<'a>(&self, cluster: &'a StatusResponse) -> Vec<&'a AddressStatus> {
        let servers = cluster.services.iter().flat_map(|service| &service.addresses);
        match self {
            Self::Servers(addresses) => servers.filter(|server| addresses.contains(&server.address)).collect(),
            Self::Host(request) => servers
                .filter(|server| server.drained && server.controllers.contains(&request.controller))
                .collect(),
        }
    }

    /// Whether a service of a drained server is down.
    fn has_outage(&self, cluster: &StatusResponse) -> bool {
        let drained = self.servers(cluster);
        let down = cluster
            .services
            .iter()
            .filter(|service| state(service) == ServiceState::Down);
        down.flat_map(|service| &service.addresses)
            .any(|server| drained.contains(&server))
    }

    /// Estimates the connections that are open to the drained servers. A dry run shows this.
    pub(super) fn open(&self, cluster: &StatusResponse) -> RemainingTraffic {
        RemainingTraffic::estimated(cluster, &self.servers(cluster))
    }

    /// Whether another command has ended the drain.
    fn is_undrained(&self, cluster: &StatusResponse) -> bool {
        match self {
            Self::Servers(_) => self
                .servers(cluster)
                .iter()
                .any(|server| server.drained_for_ms.is_none()),
            Self::Host(request) => cluster
                .members
                .iter()
                .any(|member| member.id == request.controller && !member.drained),
        }
    }

    fn undrained_failure(&self) -> Failure {
        Failure::new(format!(
            "another command has undrained {}, so it gets clients again",
            self.name()
        ))
        .hint("do not stop it; the audit log shows who has ended the drain")
    }
}

impl Draining<'_> {
    /// Waits for the routers, and repeats the safety check. If the operator has accepted the risk, a failed safety
    /// check is only a warning. Returns what was still open at the end of the wait.
    pub(super) async fn finish(&self) -> Result<RemainingTraffic, Failure> {
        let open = self.wait().await?;
        open.warn_of_away(self.console);
        self.look_again().await?;
        Ok(open)
    }

    /// Polls the cluster until `DrainWait` ends the wait.
    async fn wait(&self) -> Result<RemainingTraffic, Failure> {
        let began = Instant::now();
        let progress = Progress::begin(self.console, "draining …");
        let mut wait = DrainWait::new(self.purpose, self.accepts_risk, self.reach.time_limit());
        let mut list_index = 0;
        let mut has_warned = false;
        loop {
            let look = match self.look(list_index).await {
                Ok(look) => look,
                Err(failure) if wait.is_overdue(began.elapsed()) => return Err(failure),
                // A controller may fail during the wait, and the next request then finds another.
                Err(failure) => {
                    pause(&progress, failure).await;
                    continue;
                }
            };
            list_index = look.list_index;
            // If a service has gone down since the drain, the safety check is repeated now, and not only at the end.
            if wait.needs_guard(&look.seen) {
                self.look_again().await?;
            }
            if self.accepts_risk && look.seen.has_primary && !has_warned {
                let (message, _) = self.explain(Obstacle::Primary, &look).into_texts();
                self.console.note(&format!("warning: {message}"));
                has_warned = true;
            }
            match wait.next_step(&look.seen, began.elapsed()) {
                Step::Done => return Ok(look.open),
                Step::Cut => {
                    let connections = counted(look.open.connections, "connection");
                    self.console.note(&format!("the grace is over; cutting {connections}"));
                    return Ok(look.open);
                }
                Step::Fail(obstacle) => return Err(self.explain(obstacle, &look)),
                Step::Wait(obstacle) => pause(&progress, self.explain(obstacle, &look)).await,
            }
        }
    }

    /// Asks the cluster how far the drain has come. With a `list_index` of 0, the routers must have applied the current
    /// list. Later calls pass the index from the first response, so that newer lists do not prolong the wait.
    async fn look(&self, list_index: u64) -> Result<Look, Failure> {
        let name = self.drained.name();
        let reach = patient(self.reach);
        let cluster = status::ask(&reach).await?;
        let servers = self.drained.servers(&cluster);
        let addresses = BTreeSet::from_iter(servers.iter().map(|server| server.address.clone()));
        let query = DrainQuery {
            servers: addresses.into_iter().collect(),
            list_index,
        };
        let filter = RouterFilter {
            drain: Some(query),
            ..RouterFilter::default()
        };
        let summary = count(&filter, &reach).await?;
        if !View::of(&cluster).current || !View::of(&summary).current {
            return Err(
                Failure::new(format!("no leader confirms that routers have stopped using {name}"))
                    .hint("it stays drained: run `pilothouse check`, and repeat the command"),
            );
        }
        let list_index = summary.drain.as_ref().map_or(0, |progress| progress.list_index);
        let open = RemainingTraffic::estimated(&cluster, &servers).corrected(summary);
        let primary = servers.iter().find(|server| is_passing_primary(server));
        let seen = Observation {
            is_undrained: self.drained.is_undrained(&cluster),
            has_new_outage: self.drained.has_outage(&cluster) && !self.drained.has_outage(self.before),
            has_primary: primary.is_some(),
            awaits_routers: open.awaited.is_some(),
            has_connections: open.connections > 0,
            has_uncounted: open.unreporting.is_some(),
        };
        Ok(Look {
            seen,
            open,
            primary: primary.map(|server| server.address.clone()).unwrap_or_default(),
            list_index,
        })
    }

    fn explain(&self, obstacle: Obstacle, look: &Look) -> Failure {
        let name = self.drained.name();
        match obstacle {
            Obstacle::Undrained => self.drained.undrained_failure(),
            Obstacle::Primary => Failure::new(format!(
                "{} is marked as drained, but gets connections for as long as it is the primary",
                look.primary
            ))
            .hint("switch over to another server"),
            Obstacle::Routers => look.open.explain_routers(&name),
            Obstacle::Connections => {
                let remedy = match self.purpose {
                    Purpose::Replacement { .. } => "; repeat the command to wait longer, or cut them with --grace 0",
                    _ => "",
                };
                Failure::new(format!("{name} has {}", look.open)).hint(format!(
                    "it stays drained; routers end its connections after their grace_s, and those that they cannot \
                     count get 30 s{remedy}"
                ))
            }
        }
    }
}

/// Shows why the command waits, and sleeps until the next poll.
async fn pause(progress: &Progress, obstacle: Failure) {
    progress.waiting(format!("waiting, because {}", obstacle.into_texts().0));
    sleep(REPEAT_EVERY).await;
}
