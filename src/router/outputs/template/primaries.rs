//! Warns while a built-in template spreads the clients of a service that has a primary over all its servers.
//!
//! A built-in template renders every service. So a forwarder for the service ends the warning, although the file stays.

use std::collections::BTreeSet;

use tokio::sync::watch;

use crate::config::{RouterConfig, TemplateSource};
use crate::outputs::Lists;
use crate::side_tasks::SideTasks;
use crate::verdicts::Verdicts;
use pilothouse_domain::controller_list::Catalog;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::verdicts::View;
use pilothouse_ops::events::{Event, Events, Kind, Subject};

#[derive(Clone)]
struct PrimaryWatch {
    /// The destination of the first such template.
    path: String,
    forwarded: BTreeSet<ServiceName>,
    lists: Lists,
    verdicts: watch::Receiver<Option<View>>,
    events: Events,
}

pub(in crate::outputs) fn start(config: &RouterConfig, lists: &Lists, verdicts: &Verdicts, tasks: &SideTasks) {
    let Some(template) = config
        .output
        .template
        .iter()
        .find(|template| spreads_clients(&template.source))
    else {
        return;
    };
    let watch = PrimaryWatch {
        path: template.destination.display().to_string(),
        forwarded: config
            .output
            .forward
            .iter()
            .map(|forward| forward.service.clone())
            .collect(),
        lists: lists.clone(),
        verdicts: verdicts.merged.subscribe(),
        events: tasks.events.clone(),
    };
    tasks.spawn("output", move || watch.clone().run());
}

/// Whether a template spreads clients over all servers. That of Prometheus should name every server, and an operator's
/// own template may check the roles itself.
const fn spreads_clients(source: &TemplateSource) -> bool {
    matches!(
        source,
        TemplateSource::Nginx | TemplateSource::Haproxy | TemplateSource::Hosts
    )
}

impl PrimaryWatch {
    async fn run(mut self) {
        loop {
            match self.affected_services() {
                Some(names) if names.is_empty() => self.events.resolve(Kind::TemplateIgnoresPrimary, &Subject::Itself),
                Some(names) => self.events.raise(Event::TemplateIgnoresPrimary {
                    services: names.join(", "),
                    path: self.path.clone(),
                }),
                None => {}
            }
            tokio::select! {
                Ok(()) = self.lists.changed() => {}
                Ok(()) = self.verdicts.changed() => {}
                else => return,
            }
        }
    }

    /// The services with a primary that have no forwarder. Only the verdicts say which services have a primary, so the
    /// answer is `None` without a session.
    fn affected_services(&self) -> Option<Vec<String>> {
        let catalog = Catalog::of(&self.lists.borrow().as_ref()?.list);
        let mut names = Vec::new();
        for (name, view) in self.verdicts.borrow().as_ref()? {
            if view.primary && catalog.get(name).is_some() && !self.forwarded.contains(name) {
                names.push(name.to_string());
            }
        }
        Some(names)
    }
}
