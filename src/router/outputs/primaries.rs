//! Raises the conditions for a service whose primary the router does not know, or the controllers have forgotten.

use std::collections::BTreeSet;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::config::Output;
use pilothouse_balancer_forwarder::verdicts::{Routing, Verdicts};
use pilothouse_balancer_rules::steering::SUCCESSOR_TIMEOUT;
use pilothouse_domain::services::ServiceName;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_ops::host::side_tasks::SideTasks;

#[derive(Clone)]
struct PrimaryWatch {
    /// The services of the forwarders; `None` if another output passes all services on.
    used: Option<BTreeSet<ServiceName>>,
    routing: watch::Receiver<Routing>,
    events: Events,
}

pub(super) fn start(outputs: &Output, verdicts: &Verdicts, tasks: &SideTasks) {
    let passes_all_on = outputs.json_file.is_some() || outputs.on_change.is_some() || !outputs.template.is_empty();
    let forwarded = outputs.forward.iter().map(|forward| forward.service().clone());
    let watch = PrimaryWatch {
        used: (!passes_all_on).then(|| forwarded.collect()),
        routing: verdicts.routing.subscribe(),
        events: tasks.events.clone(),
    };
    tasks.spawn("output", move || watch.clone().report_no_primary());
    let watch = PrimaryWatch {
        used: None,
        routing: verdicts.routing.subscribe(),
        events: tasks.events.clone(),
    };
    tasks.spawn("output", move || watch.clone().report_forgotten());
}

impl PrimaryWatch {
    async fn report_no_primary(self) {
        let find = |routing: &Routing| {
            let primaries = routing.selection.iter().flat_map(|selection| &selection.primaries);
            let unknown = primaries.filter(|(_, primary)| primary.is_none());
            unknown.map(|(name, _)| name.clone()).collect()
        };
        self.report(Kind::NoPrimary, find, |services| Event::NoPrimary { services })
            .await;
    }

    async fn report_forgotten(self) {
        let find = |routing: &Routing| routing.forgotten.clone();
        self.report(Kind::PrimaryForgotten, find, |services| Event::PrimaryForgotten {
            services,
        })
        .await;
    }

    /// Keeps a condition raised while `find` returns services. It is raised only once a client would have stopped
    /// waiting, because a new service needs a moment to get its first primary.
    async fn report(mut self, kind: Kind, find: fn(&Routing) -> BTreeSet<ServiceName>, event: fn(String) -> Event) {
        let mut due = None;
        loop {
            let mut services = find(&self.routing.borrow_and_update());
            services.retain(|name| self.used.as_ref().is_none_or(|used| used.contains(name)));
            let now = Instant::now();
            if services.is_empty() {
                due = None;
                self.events.resolve(kind, &Subject::Itself);
            } else if now >= *due.get_or_insert(now + SUCCESSOR_TIMEOUT) {
                let names = Vec::from_iter(services.iter().map(ServiceName::as_str));
                self.events.raise(event(names.join(", ")));
            }
            let pending = due.filter(|due| now < *due);
            tokio::select! {
                Ok(()) = self.routing.changed() => {}
                () = sleep_until(pending.unwrap_or(now)), if pending.is_some() => {}
                else => return,
            }
        }
    }
}
