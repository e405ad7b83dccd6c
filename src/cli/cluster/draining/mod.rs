//! What follows a drain, for `cluster drain`, `services drain` and `replace`: one wait for the routers, and a second look.

mod open;
mod second_look;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub(super) use self::open::Open;
use super::render::services::state;
use super::services::define::{PRIMARY_TIMEOUT, is_passing_primary};
use super::status;
use super::waiting::{OPERATOR_TIMEOUT, patient};
use crate::routers::selection::count;
use crate::shell::flags::Reach;
use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::output::view::View;
use crate::shell::reach::REPEAT_EVERY;
use pilothouse_domain::services::judgement::ServiceState;
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::{AddressStatus, DrainQuery, DrainRequest, RouterFilter, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;
use pilothouse_rpc::convert::verdicts;

/// Default time limit for the routers to follow. It leaves room for a controller that restarts while a router is away.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that connections get if a router cannot count them, and by default in a replacement.
pub(super) const GRACE: Duration = Duration::from_secs(30);

pub(super) enum Drained {
    Servers(Vec<String>),
    Host(DrainRequest),
}

/// What a wait demands of the open connections.
#[derive(Clone, Copy)]
pub(super) enum Connections {
    MayStay,
    MustEnd,
    /// They get this time, unless the host of this member is dead.
    AreCut {
        after: Duration,
        member: u64,
    },
}

pub(super) struct Draining<'a> {
    pub(super) drained: Drained,
    pub(super) connections: Connections,
    /// The cluster before the drain.
    pub(super) before: &'a StatusResponse,
    pub(super) accepts_risk: bool,
    pub(super) reach: &'a Reach,
    pub(super) console: Console,
}

/// What a wait remembers between two looks.
#[derive(Default)]
struct Course {
    list_index: u64,
    followed_at: Option<Instant>,
    primary_since: Option<Instant>,
}

enum Step {
    Done(Open),
    /// With the default time limit.
    Wait(Failure, Duration),
    /// Nothing is wrong, and this wait ends by itself.
    Grace(String),
    Fail(Failure),
}

impl Drained {
    fn name(&self) -> String {
        match self {
            Self::Servers(addresses) => addresses.join(", "),
            Self::Host(request) => format!("controller {}", request.controller),
        }
    }

    fn servers<'a>(&self, cluster: &'a StatusResponse) -> Vec<&'a AddressStatus> {
        let all = cluster.services.iter().flat_map(|service| &service.addresses);
        match self {
            Self::Servers(addresses) => all.filter(|server| addresses.contains(&server.address)).collect(),
            Self::Host(request) => all
                .filter(|server| server.drained && server.controllers.contains(&request.controller))
                .collect(),
        }
    }

    fn has_outage(&self, cluster: &StatusResponse) -> bool {
        let own = self.servers(cluster);
        let down = cluster
            .services
            .iter()
            .filter(|service| state(service) == ServiceState::Down);
        down.flat_map(|service| &service.addresses)
            .any(|server| own.contains(&server))
    }

    /// For a dry run.
    pub(super) fn open(&self, cluster: &StatusResponse) -> Open {
        Open::estimated(cluster, &self.servers(cluster))
    }

    fn require_in_effect(&self, cluster: &StatusResponse) -> Result<(), Failure> {
        let has_ended = match self {
            Self::Servers(_) => self
                .servers(cluster)
                .iter()
                .any(|server| server.drained_for_ms.is_none()),
            Self::Host(request) => cluster
                .members
                .iter()
                .any(|member| member.id == request.controller && !member.drained),
        };
        if has_ended {
            return Err(Failure::new(format!(
                "another command has undrained {}, so it gets clients again",
                self.name()
            ))
            .hint("do not stop it; the audit log shows who has ended the drain"));
        }
        Ok(())
    }
}

impl Draining<'_> {
    /// Succeeds once it is safe to take the next step.
    pub(super) async fn finish(&self) -> Result<Open, Failure> {
        let open = self.wait().await?;
        open.warn_of_away(self.console);
        self.look_again().await?;
        Ok(open)
    }

    async fn wait(&self) -> Result<Open, Failure> {
        let began = Instant::now();
        let progress = Progress::begin(self.console, "draining …");
        let mut course = Course::default();
        let grace = match self.connections {
            Connections::AreCut { after, .. } => after,
            _ => Duration::ZERO,
        };
        loop {
            let limit = course.followed_at.map_or(FOLLOW_TIMEOUT, |_| OPERATOR_TIMEOUT);
            // A controller may fail during the wait, and the next request then finds another.
            let step = self
                .look(&mut course)
                .await
                .unwrap_or_else(|failure| Step::Wait(failure, limit));
            let reason = match step {
                Step::Done(open) => return Ok(open),
                Step::Fail(failure) => return Err(failure),
                Step::Grace(reason) => reason,
                Step::Wait(obstacle, limit) => {
                    let excused = course.followed_at.map_or(Duration::ZERO, |at| at.elapsed().min(grace));
                    if began.elapsed() >= self.reach.deadline_or(limit) + excused {
                        return Err(obstacle);
                    }
                    obstacle.into_texts().0
                }
            };
            progress.waiting(format!("waiting, because {reason}"));
            sleep(REPEAT_EVERY).await;
        }
    }

    async fn look(&self, course: &mut Course) -> Result<Step, Failure> {
        let name = self.drained.name();
        let reach = patient(self.reach);
        let cluster = status::ask(&reach).await?;
        let servers = self.drained.servers(&cluster);
        let addresses = BTreeSet::from_iter(servers.iter().map(|server| server.address.clone()));
        let query = DrainQuery {
            servers: addresses.into_iter().collect(),
            list_index: course.list_index,
        };
        let summary = count(
            &RouterFilter {
                drain: Some(query),
                ..RouterFilter::default()
            },
            &reach,
        )
        .await?;
        if !View::of(&cluster).current || !View::of(&summary).current {
            return Err(
                Failure::new(format!("no leader confirms that routers have stopped using {name}"))
                    .hint("it stays drained: run `pilothouse check`, and repeat the command"),
            );
        }
        if let Err(failure) = self.drained.require_in_effect(&cluster) {
            return Ok(Step::Fail(failure));
        }
        // An outage must not wait for the last connection.
        if !self.accepts_risk
            && self.drained.has_outage(&cluster)
            && !self.drained.has_outage(self.before)
            && let Err(failure) = self.look_again().await
        {
            return Ok(Step::Fail(failure));
        }
        course.list_index = summary.drain.as_ref().map_or(0, |progress| progress.list_index);
        let open = Open::estimated(&cluster, &servers).corrected(summary);
        let primary = servers.iter().find(|server| is_passing_primary(server));
        if let Some(step) = primary.and_then(|primary| self.for_primary(primary, course)) {
            return Ok(step);
        }
        if let Some(awaited) = open
            .awaited
            .as_ref()
            .filter(|_| primary.is_none() && self.waits_for_routers())
        {
            return Err(Failure::new(format!(
                "the outputs of {awaited} may still use {name}; a router without a session is awaited for 55 s"
            ))
            .hint("it stays drained: repeat the command; `pilothouse check --routers` shows why"));
        }
        let followed_for = course.followed_at.get_or_insert_with(Instant::now).elapsed();
        Ok(self.for_connections(open, followed_for, &cluster))
    }

    /// For a host, the risk that an operator accepts includes routers that never follow.
    const fn waits_for_routers(&self) -> bool {
        let is_host =
            matches!(self.drained, Drained::Host(_)) || matches!(self.connections, Connections::AreCut { .. });
        !(is_host && self.accepts_risk)
    }

    /// Among equal writers, the controllers name another primary a moment after the drain.
    fn for_primary(&self, primary: &AddressStatus, course: &mut Course) -> Option<Step> {
        let message = format!(
            "{} is marked as drained, but gets connections for as long as it is the primary",
            primary.address
        );
        if self.accepts_risk && course.primary_since.is_none() {
            self.console.note(&format!("warning: {message}"));
        }
        let waited = course.primary_since.get_or_insert_with(Instant::now).elapsed();
        let obstacle = Failure::new(message).hint("switch over to another server");
        match self.connections {
            _ if self.accepts_risk => None,
            Connections::MayStay | Connections::MustEnd if waited >= PRIMARY_TIMEOUT => Some(Step::Fail(obstacle)),
            _ => Some(Step::Wait(obstacle, OPERATOR_TIMEOUT)),
        }
    }

    fn for_connections(&self, open: Open, followed_for: Duration, cluster: &StatusResponse) -> Step {
        let reason = format!("{} has {open}", self.drained.name());
        let may_have_more = open.unreporting.is_some();
        match self.connections {
            Connections::MustEnd if open.connections > 0 || may_have_more && followed_for < GRACE => {
                let hint = "it stays drained; routers end its connections after their grace_s, and those that they cannot count get 30 s";
                Step::Wait(Failure::new(reason).hint(hint), OPERATOR_TIMEOUT)
            }
            Connections::AreCut { after, member }
                if (open.connections > 0 || may_have_more) && !self.is_dead(member, cluster) =>
            {
                if followed_for < after {
                    return Step::Grace(reason);
                }
                self.console.note(&format!(
                    "the grace is over; cutting {}",
                    counted(open.connections, "connection")
                ));
                Step::Done(open)
            }
            _ => Step::Done(open),
        }
    }

    fn is_dead(&self, id: u64, cluster: &StatusResponse) -> bool {
        let mut servers = self.drained.servers(cluster).into_iter();
        cluster
            .members
            .iter()
            .any(|member| member.id == id && MemberState::of(member) == MemberState::Down)
            && !servers.any(|server| verdicts::named(&server.verdict) == Some(Verdict::Passing))
    }
}
